//! A small object store over HTTP that records its requests. A test answers those itself that it is about.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use koios_model::BlockId;
use koios_objstore::{Bucket, BucketConfig, ObjstoreError};
use parking_lot::Mutex;

/// Settings with which an S3 client needs to ask for nothing.
pub const KEYS: &str = "region: r, access_key: configured, secret_key: s";
pub const DATE: &str = "Thu, 01 Jan 2026 00:00:00 GMT";

#[derive(Clone)]
pub struct Request {
    /// Method, path and query.
    pub line: String,
    pub body: String,
    headers: BTreeMap<String, String>,
}

impl Request {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    fn read(stream: &TcpStream) -> Option<Self> {
        let mut reader = BufReader::new(stream);
        let mut lines = reader.by_ref().lines().map_while(Result::ok);
        let line = lines.next()?.rsplit_once(' ')?.0.to_owned();
        let headers: BTreeMap<_, _> =
            lines.map_while(|l| l.split_once(": ").map(|(n, v)| (n.to_lowercase(), v.to_owned()))).collect();
        let mut body = vec![0; headers.get("content-length").map_or(0, |n| n.parse().unwrap())];
        reader.read_exact(&mut body).ok()?;
        Some(Self { line, headers, body: String::from_utf8(body).unwrap() })
    }

    fn apply(&self, objects: &mut BTreeMap<String, String>) -> (u16, String) {
        let (method, path) = self.line.split_once(' ').unwrap();
        match (method, objects.get(path)) {
            ("PUT", Some(_)) if self.header("if-none-match") == "*" => (412, String::new()),
            ("PUT", _) => {
                objects.insert(path.to_owned(), self.body.clone());
                (200, String::new())
            }
            ("POST", _) => (200, "<R><UploadId>u1</UploadId><ETag>e</ETag></R>".to_owned()),
            ("DELETE", _) => (204, String::new()),
            (_, Some(body)) => (200, body.clone()),
            (_, None) => (404, String::new()),
        }
    }
}

pub struct Server {
    pub addr: SocketAddr,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    /// `special` returns status and body, or `None` for the usual response.
    pub fn start(special: impl Fn(&Request) -> Option<(u16, String)> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self { addr: listener.local_addr().unwrap(), requests: Arc::default() };
        let requests = server.requests.clone();
        std::thread::spawn(move || {
            let mut objects = BTreeMap::new();
            for mut stream in listener.incoming().map_while(Result::ok) {
                let Some(request) = Request::read(&stream) else { continue };
                let (status, body) = special(&request).unwrap_or_else(|| request.apply(&mut objects));
                requests.lock().push(request);
                let head =
                    format!("HTTP/1.1 {status} X\r\nConnection: close\r\nETag: e\r\nLast-Modified: {DATE}");
                let _ = write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            }
        });
        server
    }

    /// The requests whose line contains `text`.
    pub fn all(&self, text: &str) -> Vec<Request> {
        self.requests.lock().iter().filter(|r| r.line.contains(text)).cloned().collect()
    }

    pub fn last(&self, text: &str) -> Request {
        self.all(text).pop().unwrap_or_else(|| panic!("no request with {text}"))
    }

    /// Opens a bucket with only these variables. The default addresses of the clouds are replaced by this server.
    pub async fn open(&self, yaml: &str, env: &[(&str, &str)]) -> Result<Bucket, ObjstoreError> {
        let env = |name: &str| match name {
            "AWS_METADATA_ENDPOINT" | "GOOGLE_BASE_URL" => Some(format!("http://{}", self.addr)),
            _ => env.iter().find(|(n, _)| *n == name).map(|(_, v)| (*v).to_owned()),
        };
        Bucket::open(&BucketConfig::parse(yaml, ".".as_ref(), &env)?, BlockId::from_parts(1, 1)).await
    }

    pub async fn s3(&self, more: &str, env: &[(&str, &str)]) -> Result<Bucket, ObjstoreError> {
        let yaml =
            format!("type: S3\nconfig: {{bucket: b, endpoint: '{}', insecure: true, {more}}}", self.addr);
        self.open(&yaml, env).await
    }
}
