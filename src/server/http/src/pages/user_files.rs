//! Files of directories that flags name: `/user` serves them as they are, `consoles` expands them.
//!
//! A request cannot name a path outside the directory. Symbolic links are followed, as mounted ConfigMaps need.

use std::path::{Component, Path};

use actix_web::http::header::X_CONTENT_TYPE_OPTIONS;
use actix_web::{HttpResponse, web};
use koios_model::ErrorCode;
use tokio::sync::Semaphore;

use crate::api_state::ApiState;
use crate::codec::response::ApiError;

const FILE_BYTES_MAX: u64 = 32 << 20;
/// Threads that read files or expand consoles. Further requests wait.
static THREADS: Semaphore = Semaphore::const_new(16);

pub(super) async fn handle(state: web::Data<ApiState>, path: web::Path<String>) -> HttpResponse {
    respond(content_type(&path), move || read(&state.pages.user_assets, &path, "--web.user-assets")).await
}

/// Answers with what `make` returns, which may block.
pub(super) async fn respond(
    content_type: &'static str,
    make: impl FnOnce() -> Result<Vec<u8>, ApiError> + Send + 'static,
) -> HttpResponse {
    let permit = THREADS.acquire().await;
    let made = web::block(move || {
        let _permit = permit;
        make()
    });
    match made.await {
        Ok(Ok(body)) => HttpResponse::Ok()
            .content_type(content_type)
            .insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"))
            .body(body),
        Ok(Err(error)) => error.plain(),
        Err(_) => ApiError::internal("internal error. This is a bug; the log has the details").plain(),
    }
}

/// Reads the file `name` below `dir`, which is the value of `flag`.
pub(super) fn read(dir: &Path, name: &str, flag: &str) -> Result<Vec<u8>, ApiError> {
    let is_inside = !dir.as_os_str().is_empty()
        && Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    let path = dir.join(name);
    if !is_inside || !path.is_file() {
        let message = format!("there is no file {name:?} in the directory of {flag}");
        return Err(ApiError { code: ErrorCode::NotFound, message });
    }
    if path.metadata().is_ok_and(|file| file.len() > FILE_BYTES_MAX) {
        return Err(ApiError::internal(&format!("{name:?} has more than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    std::fs::read(path).map_err(|e| ApiError::internal(&format!("cannot read {name:?} of {flag}: {e}")))
}

pub(super) fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or("").to_ascii_lowercase().as_str() {
        "html" | "htm" => "text/html; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "txt" | "md" | "yml" | "yaml" => "text/plain; charset=utf-8",
        "json" | "map" => "application/json",
        "pdf" => "application/pdf",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "gif" => "image/gif",
        "jpg" | "jpeg" => "image/jpeg",
        _ => "application/octet-stream",
    }
}
