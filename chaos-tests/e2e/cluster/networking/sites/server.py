"""A web server, an aggregated API and a webhook that denies every request. Each response has the name of the pod.

Arguments: that name, and the file with the certificate and its key.
"""

import json
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

NAME = sys.argv[1]
SIGNATURE = f"from {NAME}."


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path.split("?")[0] == "/apis":
            self.send_error(404)
            return
        version = f"{NAME}.example.com/v1"
        self.reply({"kind": "APIResourceList", "groupVersion": version, "resources": [], "signature": SIGNATURE})

    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": False, "status": {"message": SIGNATURE}}
        self.reply(review)

    def reply(self, value):
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[2])
plain, secure = (ThreadingHTTPServer(("", port), Handler) for port in (8080, 8443))
secure.socket = context.wrap_socket(secure.socket, server_side=True, do_handshake_on_connect=False)
threading.Thread(target=plain.serve_forever, daemon=True).start()
print(SIGNATURE, flush=True)
secure.serve_forever()
