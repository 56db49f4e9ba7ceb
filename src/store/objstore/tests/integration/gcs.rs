//! The requests for Google Cloud Storage, held against the reference of its XML API. No emulator in a registry has that
//! API with preconditions, so a server here follows the documented rules and refuses every other request.

use std::collections::{BTreeMap, BTreeSet};

use koios_objstore::ObjstoreError;
use parking_lot::Mutex;

use crate::server::{Request, Server};

#[derive(Default)]
struct DocumentedStore {
    objects: BTreeMap<String, String>,
    /// An object takes one write a second. Here the next one after a write is always too early.
    just_written: BTreeSet<String>,
}

impl DocumentedStore {
    fn answer(&mut self, request: &Request) -> (u16, String) {
        let (method, target) = request.line.split_once(" /b").unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query: BTreeMap<_, _> = url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let name = url::form_urlencoded::parse(path.trim_start_matches('/').as_bytes()).next();
        let name = name.map(|(name, _)| name.into_owned()).unwrap_or_default();
        let error = |status, code: &str| (status, format!("<Error><Code>{code}</Code></Error>"));
        let exists = self.objects.contains_key(&name);
        match method {
            "GET" if name.is_empty() && query["list-type"] == "2" => (200, self.page(&query)),
            // Conditions on the ETag are for reads only.
            "PUT" if !request.header("if-none-match").is_empty() => error(400, "InvalidArgument"),
            "PUT" | "POST" if request.header("content-length").is_empty() => {
                error(411, "MissingContentLength")
            }
            "PUT" if exists && request.header("x-goog-if-generation-match") == "0" => {
                error(412, "PreconditionFailed")
            }
            "PUT" if self.just_written.remove(&name) => error(429, "SlowDown"),
            "PUT" => {
                self.just_written.insert(name.clone());
                self.objects.insert(name, request.body.clone());
                (200, String::new())
            }
            // Unlike S3, also for a deletion.
            "GET" | "HEAD" | "DELETE" if !exists => error(404, "NoSuchKey"),
            "GET" | "HEAD" => (200, self.objects[&name].clone()),
            "DELETE" => (204, self.objects.remove(&name).map(|_| String::new()).unwrap()),
            _ => error(400, "InvalidArgument"),
        }
    }

    /// A page may have fewer entries than were asked for. This one has two.
    fn page(&self, query: &BTreeMap<String, String>) -> String {
        let [prefix, delimiter, after] = ["prefix", "delimiter", "continuation-token"]
            .map(|name| query.get(name).map_or("", String::as_str));
        let entries = self.objects.iter().filter_map(|(name, body)| {
            Some(match name.strip_prefix(prefix)?.split_once('/').filter(|_| delimiter == "/") {
                Some((folder, _)) => {
                    let folder = format!("{prefix}{folder}/");
                    (folder.clone(), format!("<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>"))
                }
                None => {
                    let details =
                        "<Generation>1</Generation><LastModified>2026-01-01T00:00:00.000Z</LastModified>";
                    let size = body.len();
                    (
                        name.clone(),
                        format!("<Contents><Key>{name}</Key>{details}<Size>{size}</Size></Contents>"),
                    )
                }
            })
        });
        let entries = Vec::from_iter(BTreeMap::from_iter(entries.filter(|(name, _)| **name > *after)));
        let next = entries
            .get(2)
            .map(|_| format!("<NextContinuationToken>{}</NextContinuationToken>", entries[1].0));
        let mut page = Vec::from_iter(entries.into_iter().take(2).map(|(_, xml)| xml));
        page.sort();
        format!("<ListBucketResult>{}{}</ListBucketResult>", next.unwrap_or_default(), page.concat())
    }
}

#[tokio::test]
async fn requests_follow_the_documented_api() {
    let store = Mutex::new(DocumentedStore::default());
    let server = Server::start(move |request| Some(store.lock().answer(request)));
    let bucket = server.open("type: GCS\nconfig: {bucket: b, no_auth: true}", &[]).await.unwrap();
    assert!(bucket.is_conditional());

    bucket.create_if_absent("lease/1", b"mine".to_vec()).await.unwrap();
    let second = bucket.create_if_absent("lease/1", b"theirs".to_vec()).await;
    assert!(matches!(second, Err(ObjstoreError::Exists(_))), "{second:?}");
    for text in ["first", "second"] {
        bucket.put("lease/1.hb", text).await.unwrap();
    }
    assert_eq!(bucket.get("lease/1.hb").await.unwrap(), "second");

    let ids = Vec::from_iter((1..=5).map(|n| koios_model::BlockId::from_parts(n, 1)));
    for id in &ids {
        bucket.put(&format!("{id}/meta.json"), "{}").await.unwrap();
    }
    assert_eq!(bucket.list_blocks().await.unwrap(), ids);
    assert_eq!(bucket.list("lease").await.unwrap().len(), 2);
    for _ in 0..2 {
        bucket.delete("lease/1").await.unwrap();
    }
    assert_eq!(bucket.find("lease/1").await.unwrap(), None);
}
