"""The targets of benchmarks: pages on loopback, compressed on request as by the client libraries of Prometheus.

One thread serves all connections. With a thread for each, Python accepts too few under load, and scrapes time out.
"""

import asyncio
import contextlib
import functools
import gzip
import socket
import threading
import time
from collections.abc import Callable

TEXT = "text/plain; version=0.0.4"


def serve(page: Callable[[str, int], bytes], content_type: str = TEXT, cached_pages: int = 512) -> str:
    """Returns the address. `page` gets a path and the current second, once for all servers that ask within it while it is cached."""

    @functools.lru_cache(cached_pages)
    def response(path: str, second: int, takes_gzip: bool) -> bytes:
        body = gzip.compress(page(path, second), 1) if takes_gzip else page(path, second)
        headers = f"Content-Type: {content_type}\r\nContent-Length: {len(body)}\r\n" + "Content-Encoding: gzip\r\n" * takes_gzip
        return f"HTTP/1.1 200 OK\r\n{headers}\r\n".encode() + body

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
            while request := await reader.readuntil(b"\r\n\r\n"):
                writer.write(response(request.split()[1].decode(), int(time.time()), b"gzip" in request))
                await writer.drain()

    async def run() -> None:
        await (await asyncio.start_server(answer, sock=listener, backlog=1024)).serve_forever()

    listener = socket.create_server(("127.0.0.1", 0))
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    threading.Thread(target=asyncio.run, args=[run()], daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"
