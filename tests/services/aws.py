"""AWS on loopback: aws.py HTTP_PORT LDAP_PORT KEY_LIFETIME_SECONDS

moto imitates STS, Secrets Manager and SSM. Around it, this script shortens the life of temporary
keys and verifies signatures with botocore. Kafka submits MSK tokens to /_msk, and Postgres submits
RDS tokens as LDAP binds.
"""

import base64
import json
import math
import re
import socketserver
import sys
import threading
import time
from collections import defaultdict
from dataclasses import dataclass
from urllib.parse import parse_qsl, urlsplit

from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug import Request, Response, run_simple
from werkzeug.test import Client

REGION = "eu-west-1"


@dataclass
class Key:
    credentials: Credentials
    principal: str
    expires: float


http_port, ldap_port, lifetime = map(int, sys.argv[1:])
moto = DomainDispatcherApplication(create_backend_app)
keys = {
    "AKIDEXAMPLE": Key(Credentials("AKIDEXAMPLE", "planted-aws-key"), "static", math.inf),
    "ASIANODE": Key(Credentials("ASIANODE", "planted-aws-key", "planted-node-token"), "node", math.inf),
}
# Service -> access key -> principal, for each accepted signature.
accepted: dict[str, dict[str, str]] = defaultdict(dict)
outage = threading.Event()


def verify(kind: type[SigV4Auth], request: AWSRequest, service: str, claims: dict[str, str]) -> Key | None:
    key_id, _, scope = claims["X-Amz-Credential"].split("/", 2)
    key = keys[key_id]
    request.context["timestamp"] = claims["X-Amz-Date"]
    auth = kind(key.credentials, service, REGION)
    signature = auth.signature(auth.string_to_sign(request, auth.canonical_request(request)), request)
    expected = (signature, key.credentials.token, f"{REGION}/{service}/aws4_request")
    if (claims["X-Amz-Signature"], claims.get("X-Amz-Security-Token"), scope) != expected:
        return None
    if key.expires < time.time():
        return None
    accepted[service][key_id] = key.principal
    return key


def verify_token(url: str, service: str, host: str, action: dict[str, str]) -> Key | None:
    claims = dict(parse_qsl(urlsplit(url).query))
    signed = {name: value for name, value in claims.items() if name not in ("X-Amz-Signature", "User-Agent")}
    signed |= action | {"X-Amz-Expires": "900", "X-Amz-SignedHeaders": "host"}
    return verify(SigV4QueryAuth, AWSRequest("GET", f"https://{host}/", params=signed), service, claims)


def verify_call(request: Request) -> Key | None:
    parts = dict(re.findall(r"(\w+)=([^,]+)", request.headers["Authorization"]))
    headers = {name: request.headers[name] for name in parts["SignedHeaders"].split(";")}
    claims = dict(request.headers) | {f"X-Amz-{name}": value for name, value in parts.items()}
    signed = AWSRequest(request.method, request.base_url, headers, params=dict(request.args))
    return verify(SigV4Auth, signed, parts["Credential"].split("/")[3], claims)


def shorten(xml: str) -> str:
    """Records the keys in a response of STS, and gives them a short life."""
    fields = dict(re.findall(r"<(\w+)>([^<]+)</", xml))
    if "SecretAccessKey" not in fields:
        return xml
    expires = int(time.time()) + lifetime
    credentials = Credentials(fields["AccessKeyId"], fields["SecretAccessKey"], "planted-session/+=")
    keys[fields["AccessKeyId"]] = Key(credentials, fields["Arn"].split("/", 1)[1], expires)
    xml = xml.replace(fields["SessionToken"], credentials.token)
    return xml.replace(fields["Expiration"], time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(expires)))


@Request.application
def application(request: Request) -> Response:
    body = request.get_data()
    if request.path == "/_accepted":
        return Response(json.dumps(accepted))
    if request.path == "/_outage":
        (outage.set if body == b"true" else outage.clear)()
        return Response()
    if request.path == "/_msk":
        url = base64.urlsafe_b64decode(body + b"==").decode()
        key = verify_token(url, "kafka-cluster", f"kafka.{REGION}.amazonaws.com", {"Action": "kafka-cluster:Connect"})
        return Response(f"{key.principal} {int(key.expires * 1000)}") if key else Response(status=403)
    if outage.is_set():
        return Response(status=503)
    # Web identity calls and the tests' own are unsigned.
    if "Authorization" in request.headers and not verify_call(request):
        return Response('{"__type": "InvalidSignatureException"}', 400)
    target = request.headers.get("X-Amz-Target", "sts").split(".")[0]
    service = target.replace("AmazonSSM", "ssm")
    scope = f"AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20260101/{REGION}/{service}/aws4_request"
    headers = dict(request.headers) | {"Authorization": scope}
    response = Client(moto).post("/", data=body or request.query_string, headers=headers)
    return Response(shorten(response.text), response.status_code)


def ber_values(data: bytes) -> list[bytes]:
    values = []
    while data:
        start = 2 + max(data[1] - 0x80, 0)
        end = start + (int.from_bytes(data[2:start], "big") or data[1])
        values.append(data[start:end])
        data = data[end:]
    return values


class Bind(socketserver.BaseRequestHandler):
    """An LDAP simple bind whose name is `user@host:port`."""

    def handle(self) -> None:
        message_id, bind = ber_values(ber_values(self.request.recv(65536))[0])[:2]
        _, name, token = (value.decode() for value in ber_values(bind))
        user, host = name.split("@")
        action = {"Action": "connect", "DBUser": user}
        valid = token.startswith(f"{host}/?") and verify_token(f"https://{token}", "rds-db", host, action)
        result = b"\x00" if valid else b"\x31"
        self.request.sendall(b"\x30\x0c\x02\x01" + message_id + b"\x61\x07\x0a\x01" + result + b"\x04\x00\x04\x00")


# Loading a service takes longer than walpost's timeout on a busy machine.
for backend in ("sts", "secretsmanager", "ssm"):
    create_backend_app(backend)
ldap = socketserver.ThreadingTCPServer(("127.0.0.1", ldap_port), Bind)
threading.Thread(target=ldap.serve_forever, daemon=True).start()
run_simple("127.0.0.1", http_port, application, threaded=True)
