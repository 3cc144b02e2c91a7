"""An OIDC provider that signs everybody in as `ada`, if the client proves its PKCE verifier."""

import base64
import hashlib
import json
import ssl
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from urllib.parse import parse_qsl, urlencode

ADDRESS = ("10.200.0.101", 8443)
URL = "https://%s:%d" % ADDRESS


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def start(folder):
    key, challenges = f"{folder}/issuer.key", set()
    modulus = subprocess.check_output(["openssl", "rsa", "-in", key, "-noout", "-modulus"], text=True).split("=")[1]
    documents = {
        "/.well-known/openid-configuration":
            {"issuer": URL, "jwks_uri": f"{URL}/keys", "authorization_endpoint": f"{URL}/authorize", "token_endpoint": f"{URL}/token"},
        "/keys": {"keys": [{"kty": "RSA", "kid": "1", "alg": "RS256", "use": "sig", "n": encode(bytes.fromhex(modulus)), "e": "AQAB"}]},
    }

    class Handler(BaseHTTPRequestHandler):
        def reply(self, code, body, **headers):
            body = json.dumps(body).encode()
            self.send_response_only(code)
            for header in {"Access-Control-Allow-Origin": "*", "Content-Type": "application/json", "Content-Length": len(body), **headers}.items():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(body)

        def do_GET(self):
            path, _, query = self.path.partition("?")
            if path != "/authorize":
                return self.reply(200 if path in documents else 404, documents.get(path))
            query = dict(parse_qsl(query))
            challenges.add(query["code_challenge"])
            self.reply(302, {}, Location=f"{query['redirect_uri']}?{urlencode({'code': 'code', 'state': query['state']})}")

        def do_POST(self):
            form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
            if encode(hashlib.sha256(form["code_verifier"].encode()).digest()) not in challenges:
                return self.reply(400, {"error": "invalid_grant"})
            claims = {"iss": URL, "aud": form["client_id"], "sub": "ada", "exp": int(time.time()) + 3600}
            signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
            signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", key], input=signed.encode())
            self.reply(200, {"id_token": f"{signed}.{encode(signature)}"})

    server, tls = ThreadingTCPServer(ADDRESS, Handler), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(f"{folder}/issuer.crt", key)
    server.socket, server.daemon_threads = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False), True
    threading.Thread(target=server.serve_forever, daemon=True).start()
