"""Puts TLS with client certificates in front of plain servers on loopback, and ends connections in one way.

Arguments: the directory of the certificates, the ending, and `PORT:BACKEND:PROTOCOL` for each server. An idle connection
ends with TLS' notice (`orderly`), without it (`abrupt`), or with a reset (`reset`). With `abrupt`, a response of the
protocol `http` also has no length, so that only the end of the connection ends it.
"""

import contextlib
import http.client
import select
import socket
import ssl
import struct
import sys
import threading

IDLE_S = 0.3
DIRECTORY, ENDING = sys.argv[1:3]


def pass_bytes(client, backend):
    with socket.create_connection(("127.0.0.1", backend)) as server:
        has_answered = False
        while ready := [client] * bool(client.pending()) or select.select([client, server], [], [], IDLE_S if has_answered else 30)[0]:
            data = ready[0].recv(1 << 16)
            if not data:
                # A reset would destroy the response that the client has not read yet.
                select.select([client], [], [], 30 if ENDING == "reset" else 0)
                return
            has_answered = ready[0] is server
            (client if has_answered else server).sendall(data)


def answer_without_length(client, backend):
    with client.makefile("rb") as request:
        method, path, _ = request.readline().decode().split()
        headers = http.client.parse_headers(request)
        body = request.read(int(headers.get("content-length", 0)))
    server = http.client.HTTPConnection("127.0.0.1", backend, timeout=30)
    server.request(method, path, body, dict(headers))
    response = server.getresponse()
    kept = [f"{name}: {value}\r\n" for name, value in response.getheaders() if name.lower() in ("content-type", "content-encoding")]
    client.sendall(f"HTTP/1.0 {response.status} {response.reason}\r\n{''.join(kept)}\r\n".encode() + response.read())


def handle(context, connection, backend, protocol):
    with contextlib.suppress(OSError, ValueError), context.wrap_socket(connection, server_side=True) as client:
        (answer_without_length if (ENDING, protocol) == ("abrupt", "http") else pass_bytes)(client, backend)
        if ENDING == "orderly":
            client.unwrap()
        elif ENDING == "reset":
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def serve(listener, backend, protocol):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"{DIRECTORY}/server.crt", f"{DIRECTORY}/server.key")
    context.load_verify_locations(f"{DIRECTORY}/clients.crt")
    context.verify_mode = ssl.CERT_REQUIRED
    context.set_alpn_protocols(["h2" if protocol == "grpc" else "http/1.1"])
    while True:
        threading.Thread(target=handle, args=(context, listener.accept()[0], backend, protocol), daemon=True).start()


for argument in sys.argv[3:]:
    port, backend_port, name = argument.split(":")
    threading.Thread(target=serve, args=(socket.create_server(("127.0.0.1", int(port))), int(backend_port), name)).start()
