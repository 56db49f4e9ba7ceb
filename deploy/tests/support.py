"""Commands, waiting and the HTTP API, for tests that `run` has put into their own namespaces."""

import base64
import json
import os
import struct
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

if "KOIOS_TEST_ISOLATED" not in os.environ:
    sys.exit("These tests change mounts and the network. Start them with deploy/tests/run")

DEPLOY = Path(__file__).resolve().parent.parent
KOIOS = os.environ["KOIOS_BIN"]
LOCAL = "127.0.0.1:9090"
for variable in [name for name in os.environ if name.lower().endswith("_proxy")]:
    del os.environ[variable]


def run(*command, **options):
    """Returns the output of a command that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command}: status {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def scratch():
    """A new directory, which `run` deletes."""
    path = Path(tempfile.mkdtemp())
    path.chmod(0o755)
    return path


def directory_with(files: dict[str, str | bytes]) -> Path:
    directory = scratch()
    for name, content in files.items():
        (directory / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return directory


def files_of(item: dict) -> dict[str, bytes]:
    """The files of a ConfigMap or a Secret."""
    decode = base64.b64decode if item["kind"] == "Secret" else str.encode
    files = {name: decode(text) for name, text in item.get("data", {}).items()}
    return files | {name: base64.b64decode(text) for name, text in item.get("binaryData", {}).items()}


def built(pattern):
    [path] = Path(os.environ["KOIOS_DIST"]).glob(pattern)
    return path


class Process(subprocess.Popen):
    """A process with a log file. As a context, it must end in order after SIGTERM."""

    def __init__(self, *command, **options):
        self.log = scratch() / "log"
        with self.log.open("w") as log:
            super().__init__(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)

    def tail(self):
        return "\n".join(self.log.read_text().splitlines()[-30:])

    def __exit__(self, error, *_):
        self.terminate()
        if error:
            print(self.tail())
        assert self.wait(120) == 0, self.tail()


def until(what, check, seconds=180, pause=0.25):
    """Repeats `check` until it neither fails nor returns something false."""
    end = time.monotonic() + seconds
    while True:
        try:
            if last := check():
                return last
        except (OSError, AssertionError) as error:
            last = error
        assert time.monotonic() < end, f"waited {seconds} s for {what}; last: {last}"
        time.sleep(pause)


def request(url, body=None, headers=None, method=None, context=None):
    message = urllib.request.Request(url, body, headers or {}, method=method)
    try:
        with urllib.request.urlopen(message, timeout=30, context=context) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        raise AssertionError(f"{url}: {error.code} {error.read().decode()}") from None


def api(node, path, **params):
    return json.loads(request(f"http://{node}/api/v1/{path}?{urllib.parse.urlencode(params)}"))["data"]


def query(node, expr):
    """The result of an instant query, which must be complete."""
    return api(node, "query", query=expr, partial_response="false")["result"]


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def push(node, names, time_ms):
    """Sends one sample for each metric name by remote write 1.0."""

    def field(number, content):
        return bytes([number << 3 | 2]) + varint(len(content)) + content

    sample = field(2, b"\x09" + struct.pack("<d", 1) + b"\x10" + varint(time_ms))
    message = b"".join(field(1, field(1, field(1, b"__name__") + field(2, n.encode())) + sample) for n in names)
    # Snappy: the length, then one literal of up to 64 KiB.
    body = varint(len(message)) + b"\xf4" + struct.pack("<H", len(message) - 1) + message
    request(f"http://{node}/api/v1/write", body, {"Content-Type": "application/x-protobuf", "Content-Encoding": "snappy"})


run("ip", "link", "set", "lo", "up")
