"""Asks servers that may be down. Unlike in servers.py, a missing answer is a result and does not end the script."""

import http.client
import time
from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")
Json = dict[str, Any]
# What a check has found, for printing. Any false value means that it held.
Problem = object


def now() -> int:
    return int(time.time() * 1000)


def wait_for(condition: Callable[[], T], seconds: float) -> T:
    """The first true result, or the last one."""
    deadline = time.monotonic() + seconds
    while not (found := condition()) and time.monotonic() < deadline:
        time.sleep(0.3)
    return found


def call(address: str, path: str, body: bytes | None, headers: dict[str, str], timeout: float) -> tuple[int, bytes]:
    """Status and body, or 0 and the reason why there is no answer."""
    connection = http.client.HTTPConnection(address, timeout=timeout)
    try:
        connection.request("GET" if body is None else "POST", path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error).encode()
    finally:
        connection.close()
