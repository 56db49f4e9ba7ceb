//! `/assets`: the files of `ui/dist`, embedded and sent with the compression that they were built with.
//!
//! Their names are the same in every version, so browsers ask each time whether their copy is current.

use std::io::Read;

use actix_web::http::StatusCode;
use actix_web::http::header::{self, AcceptEncoding, Encoding};
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};

use super::user_files::content_type;

macro_rules! embed {
    ($($name:literal),*) => { &[$(($name, include_bytes!(concat!("../../../../../ui/dist/", $name, ".gz")))),*] };
}

static FILES: &[(&str, &[u8])] = embed!("app.js", "app.css", "theme.js", "icon.svg", "licenses.txt");

pub(super) async fn handle(request: HttpRequest, name: web::Path<String>) -> std::io::Result<HttpResponse> {
    let Some(&(name, gzip)) = FILES.iter().find(|(file, _)| *file == name.as_str()) else {
        return Ok(HttpResponse::NotFound().body("404 page not found\n"));
    };
    // A gzip file ends with the checksum and the length of its content (RFC 1952).
    let tag = format!("\"{:x}\"", gzip.last_chunk().copied().map_or(0, u64::from_le_bytes));
    let mut response = HttpResponse::Ok();
    response
        .content_type(content_type(name))
        .insert_header((header::ETAG, format!("W/{tag}")))
        .insert_header((header::CACHE_CONTROL, "no-cache"))
        .insert_header((header::VARY, "Accept-Encoding"))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"));
    let known = request.headers().get(header::IF_NONE_MATCH).and_then(|v| v.to_str().ok());
    if known.is_some_and(|tags| tags.contains(&tag)) {
        return Ok(response.status(StatusCode::NOT_MODIFIED).finish());
    }
    let offered = [Encoding::gzip(), Encoding::identity()];
    if request.get_header::<AcceptEncoding>().and_then(|a| a.negotiate(offered.iter()))
        == Some(Encoding::gzip())
    {
        return Ok(response.insert_header((header::CONTENT_ENCODING, "gzip")).body(gzip));
    }
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(gzip).read_to_end(&mut plain)?;
    Ok(response.body(plain))
}
