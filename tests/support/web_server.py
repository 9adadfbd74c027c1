"""An HTTPS server on loopback that serves files from memory, with ranges and faults."""

import hashlib
import ssl
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class WebServer:
    """Serves `files` and `redirects` by path until `close`. Clients must trust `certificate`."""

    def __init__(self, directory: Path) -> None:
        self.files: dict[str, bytes] = {}
        self.redirects: dict[str, str] = {}
        self.max_response_bytes = 1 << 40
        """Longer responses break off."""
        self.has_ranges = True
        self.resumed = threading.Event()
        """Clear it to hold back every response to a Range request."""
        self.resumed.set()
        self.offsets: list[int] = []
        """The first byte of each response with a file."""
        self.certificate, key = directory / "cert.pem", directory / "key.pem"
        request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        names = ["-subj", f"/CN={id(self)}", "-addext", "subjectAltName=IP:127.0.0.1"]
        files = ["-keyout", str(key), "-out", str(self.certificate)]
        subprocess.run(
            ["openssl", *request.split(), *names, *files], check=True, capture_output=True
        )
        self.certificate.chmod(0o644)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, key)
        self.respond: Callable[[BaseHTTPRequestHandler], None] = self._respond
        """Replace it to answer requests in another way."""
        server = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                with suppress(OSError):
                    server.respond(self)

            do_HEAD = do_GET  # noqa: N815 - named by http.server

            def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - inherited
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.address = f"127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def url(self, path: str) -> str:
        """Return the URL of a path."""
        return f"https://{self.address}{path}"

    def close(self) -> None:
        """Stop serving."""
        self.resumed.set()
        self._server.shutdown()
        self._server.server_close()

    def _respond(self, request: BaseHTTPRequestHandler) -> None:
        path = request.path.partition("?")[0]
        if path not in self.files:
            request.send_response(302 if path in self.redirects else 404)
            request.send_header("Location", self.redirects.get(path, ""))
            request.end_headers()
            return
        data = self.files[path]
        wanted = request.headers.get("Range", "") if self.has_ranges else ""
        first, _, last = wanted.removeprefix("bytes=").partition("-")
        offset = int(first or 0)
        body = data[offset : int(last) + 1 if last else None]
        self.offsets.append(offset)
        if offset:
            self.resumed.wait()
        request.send_response(206 if wanted else 200)
        request.send_header("Content-Length", str(len(body)))
        request.send_header("ETag", f'"{hashlib.sha256(data).hexdigest()}"')
        request.end_headers()
        request.wfile.write(body[: self.max_response_bytes])
