"""Small TCP and DNS servers for network namespaces."""

import socket
import socketserver
import struct
import threading

from support.namespaces import inside


class Greet(socketserver.BaseRequestHandler):
    def handle(self):
        self.request.sendall(f"hello {self.client_address[0]}".encode())


class Names(socketserver.BaseRequestHandler):
    """Every name is 192.0.2.2."""

    def handle(self):
        query, reply = self.request
        end = query.index(b"\0", 12) + 5
        header = query[:2] + struct.pack(">HHHHH", 0x8180, 1, 1, 0, 0)
        record = b"\xc0\x0c" + struct.pack(">HHIH", 1, 1, 60, 4) + socket.inet_aton("192.0.2.2")
        reply.sendto(header + query[12:end] + record, self.client_address)


def serve(namespace, kind, address, handler):
    with inside(namespace):
        kind.allow_reuse_address = True
        server = kind(address, handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server
