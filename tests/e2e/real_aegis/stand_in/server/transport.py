"""The HTTP server. A response is a status and a body, which is bytes or a JSON value."""

import json
import socketserver
from collections import namedtuple
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qsl, unquote, urlsplit

import storage

NOT_FOUND = 404, {"error": "Not found"}


class Request(namedtuple("Request", "method target headers body peer")):
    @property
    def route(self):
        return unquote(urlsplit(self.target).path).removeprefix("/api/v1/")

    @property
    def parameters(self):
        return json.loads(self.body) if self.body else dict(parse_qsl(urlsplit(self.target).query))


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with suppress(ConnectionError):
            super().handle()

    def dispatch(self):
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        request = Request(self.command, self.path, headers, body, self.client_address[0])
        status, content = self.server.respond(request)
        if not isinstance(content, bytes):
            content = storage.to_json(content)
        self.send_response_only(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", len(content))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_PUT = do_DELETE = dispatch


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, address, respond):
        self.respond = respond
        super().__init__(address, Handler)
