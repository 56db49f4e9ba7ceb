"""As much of S3 as Koios and Thanos need to serve blocks: one bucket in memory, whose requests are delayed and recorded."""

import html
import http.server
import re
import threading
import time
import urllib.parse
from dataclasses import dataclass
from pathlib import Path

# Entries in one page of a listing, as in S3.
PAGE = 1000


@dataclass
class Request:
    arrived: float
    key: str
    size: int
    method: str


class SlowS3(http.server.ThreadingHTTPServer):
    """Starts with the files of a directory, which it never changes. Each request waits for `delay` seconds."""

    request_queue_size = 1024

    def __init__(self, directory: Path, delay: float) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects = {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}
        self.delay = delay
        self.requests: list[Request] = []
        self.lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def flag(self) -> str:
        access = "access_key: bench, secret_key: bench-password, insecure: true, region: us-east-1"
        return f"--objstore.config={{type: S3, config: {{bucket: month, endpoint: '127.0.0.1:{self.server_port}', {access}}}}}"

    def listing(self, query: dict[str, str]) -> bytes:
        prefix, after, names = query.get("prefix", ""), query.get("start-after", ""), set()
        for key in self.objects:
            if key.startswith(prefix) and key > after:
                end = key.find("/", len(prefix)) if query.get("delimiter") else -1
                names.add(key[: end + 1] or key)
        left = sorted(name for name in names if name > query.get("continuation-token", ""))
        files, folders = [], []
        for name in left[:PAGE]:
            if name in self.objects:
                about = f"<Size>{len(self.objects[name])}</Size><LastModified>2024-01-01T00:00:00.000Z</LastModified>"
                files.append(f"<Contents><Key>{html.escape(name)}</Key>{about}</Contents>")
            else:
                folders.append(f"<CommonPrefixes><Prefix>{html.escape(name)}</Prefix></CommonPrefixes>")
        more = f"<NextContinuationToken>{html.escape(left[PAGE - 1])}</NextContinuationToken>" if len(left) > PAGE else ""
        return f"<ListBucketResult><IsTruncated>{str(bool(more)).lower()}</IsTruncated>{more}{''.join(files + folders)}</ListBucketResult>".encode()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: SlowS3

    def log_message(self, *_: object) -> None:
        pass

    def handle(self) -> None:
        try:
            super().handle()
        except ConnectionError:
            # Clients cancel hedged requests.
            self.close_connection = True

    def serve(self) -> None:
        arrived, url = time.monotonic(), urllib.parse.urlsplit(self.path)
        key = urllib.parse.unquote(url.path).removeprefix("/month").removeprefix("/")
        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {"Last-Modified": "Mon, 01 Jan 2024 00:00:00 GMT", "ETag": '"0"'}
        with self.server.lock:
            status, body = self.apply(key, dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True)), sent)
        if status == 200 and (wanted := re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", ""))):
            start, end = int(wanted[1]), min(int(wanted[2] or len(body)) + 1, len(body))
            headers["Content-Range"] = f"bytes {start}-{end - 1}/{len(body)}"
            status, body = 206, body[start:end]
        headers["Content-Length"] = str(len(body))
        body = b"" if self.command == "HEAD" else body
        self.server.requests.append(Request(arrived, key, len(body), self.command))
        time.sleep(max(0, arrived + self.server.delay - time.monotonic()))
        self.send_response(status)
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def apply(self, key: str, query: dict[str, str], sent: bytes) -> tuple[int, bytes]:
        objects = self.server.objects
        match self.command:
            case "GET" | "HEAD" if not key:
                return 200, self.server.listing(query)
            case "GET" | "HEAD":
                return (200, objects[key]) if key in objects else (404, b"<Error><Code>NoSuchKey</Code></Error>")
            case "PUT" if key in objects and "If-None-Match" in self.headers:
                return 412, b"<Error><Code>PreconditionFailed</Code></Error>"
            case "PUT":
                objects[key] = sent
                return 200, b""
            case "DELETE":
                objects.pop(key, None)
                return 204, b""
            case "POST" if "delete" in query:
                keys = re.findall("<Key>(.*?)</Key>", sent.decode())
                for deleted in keys:
                    objects.pop(html.unescape(deleted), None)
                return 200, f"<DeleteResult>{''.join(f'<Deleted><Key>{k}</Key></Deleted>' for k in keys)}</DeleteResult>".encode()
        return 501, b"<Error><Code>NotImplemented</Code></Error>"
