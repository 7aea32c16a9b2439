"""A mirror logs in with AWS's signer library. The credentials are dummies, and all servers are local stand-ins."""

import base64
import hashlib
import hmac
import json
import os
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import pytest

from moldau.client.mirrors.source_login import login_settings
from moldau.core.base.errors import ConfigError, KafkaError
from moldau.core.config.cluster_config import MIRROR_AWS
from moldau.core.services.mirror.msk_login import msk_token
from moldau.security.errors import LoginFailed
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.mirrors import mirror_control, start_mirror, wait_until_caught_up
from tests.support.security.bearer_gate import BearerGate
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until
from tests.support.wire.batches import build
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic, produce

pytestmark = pytest.mark.slow

REGION = "eu-west-1"
SECRET = "dummy-secret"
IAM = "security.protocol=SASL_SSL\nsasl.mechanism=AWS_MSK_IAM\n"
IN_REGION = f"{IAM}sasl.aws.region={REGION}\n"
JAAS = "sasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required "
ROLE = 'awsRoleArn="arn:aws:iam::000000000000:role/mirror"'


class TokenService(BaseHTTPRequestHandler):
    """Answers AssumeRole. The role's access key ends with the region for which the request was signed."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
        region = self.headers["Authorization"].split("/")[2]
        keys = f"<AccessKeyId>ROLE-{region}</AccessKeyId><SecretAccessKey>{SECRET}</SecretAccessKey>"
        result = f"<Credentials>{keys}<SessionToken>dummy</SessionToken></Credentials>"
        self.wfile.write(f"<Response><AssumeRoleResult>{result}</AssumeRoleResult></Response>".encode())


@pytest.fixture(autouse=True)
def isolated_aws(tmp_path, monkeypatch):
    """Keep the library away from this machine's credentials, and from every server except the local one."""
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    (tmp_path / "credentials").write_text(f"[team]\naws_access_key_id=PROFILE\naws_secret_access_key={SECRET}\n")
    with HTTPServer(("127.0.0.1", 0), TokenService) as server:
        for name, value in {
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ACCESS_KEY_ID": "NODE",
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "credentials"),
            "AWS_CONFIG_FILE": str(tmp_path / "none"),
            "BOTO_CONFIG": str(tmp_path / "none"),
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}",
        }.items():
            monkeypatch.setenv(name, value)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield
        server.shutdown()


def signer_of(token):
    """Return the access key of a token with a right Signature Version 4, or an empty string."""
    url = urlsplit(base64.urlsafe_b64decode(token + "==").decode())
    query = dict(parse_qsl(url.query))
    signature = query.pop("X-Amz-Signature")
    del query["User-Agent"]
    scope = [query["X-Amz-Date"][:8], REGION, "kafka-cluster", "aws4_request"]
    arguments = urlencode(sorted(query.items()), quote_via=quote)
    request = f"GET\n/\n{arguments}\nhost:{url.netloc}\n\nhost\n{hashlib.sha256().hexdigest()}"
    lines = ["AWS4-HMAC-SHA256", query["X-Amz-Date"], "/".join(scope), hashlib.sha256(request.encode()).hexdigest()]
    key = f"AWS4{SECRET}".encode()
    for text in (*scope, "\n".join(lines)):
        key = hmac.digest(key, text.encode(), "sha256")
    return query["X-Amz-Credential"].partition("/")[0] if key.hex() == signature else ""


@pytest.fixture
def settings_of(tmp_path):
    def convert(text, servers=""):
        (tmp_path / "old.properties").write_text(text)
        return login_settings(tmp_path / "old.properties", servers)

    return convert


@pytest.mark.parametrize(
    ("options", "signer"),
    [
        ("", "NODE"),
        ('awsProfileName="team"', "PROFILE"),
        (ROLE, f"ROLE-{REGION}"),
        (f'{ROLE} awsStsRegion="eu-central-1"', "ROLE-eu-central-1"),
    ],
)
def test_javas_options_choose_the_credentials(settings_of, options, signer):
    assert signer_of(msk_token(json.loads(settings_of(f"{IN_REGION}{JAAS}{options};")["login"]))) == signer


def test_the_region_is_taken_from_the_address(settings_of):
    handler = "sasl.login.callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler"
    stored = '{"security.protocol": "SASL_SSL", "sasl.mechanism": "AWS_MSK_IAM", "sasl.aws.region": "eu-west-1"}'
    for text in (IAM, f"{IAM}sasl.mechanism=OAUTHBEARER\n{handler}"):
        assert settings_of(text, f"b-1.kafka.{REGION}.amazonaws.com.invalid:9098") == {"login": stored}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (IAM, "needs sasl.aws.region"),
        (IN_REGION + "security.protocol=SASL_PLAINTEXT", "needs security.protocol=SASL_SSL"),
        (f'{IN_REGION}{JAAS}{ROLE} awsRoleExternalId="x";', "cannot use awsRoleExternalId"),
        (f'{IN_REGION}{JAAS}{ROLE} awsProfileName="x";', "a profile or a role"),
    ],
)
def test_unusable_settings_are_explained(settings_of, text, message):
    with pytest.raises(ConfigError, match=message):
        settings_of(text)


def test_missing_credentials_are_explained(monkeypatch):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    with pytest.raises(LoginFailed, match="no AWS credentials"):
        msk_token({"sasl.aws.region": REGION})
    with pytest.raises(LoginFailed, match="absent"):
        msk_token({"sasl.aws.region": REGION, "sasl.aws.profile": "absent"})


def test_a_node_that_allows_it_logs_in_with_its_current_credentials(tmp_path, settings_of, monkeypatch):
    site = Site(tmp_path / "site")
    port = free_port()
    login = settings_of(f"{IN_REGION}ssl.ca.location={site.ca}\nbootstrap.servers=127.0.0.1:{port}")
    with ThreadedBroker(tmp_path / "old") as old, ThreadedBroker(tmp_path / "new") as new:
        with Wire(old.host, old.port) as wire:
            produce(wire, new_topic(wire, name="orders"), build([b"tea"]))
        with pytest.raises(KafkaError, match=MIRROR_AWS):
            start_mirror(new.bootstrap, "", login)
    old.configs["advertised.listeners"] = f"PLAINTEXT://127.0.0.1:{port}"
    new.configs[MIRROR_AWS] = "true"
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with (
        closing(BearerGate(port, old.port, site.broker, signer_of)),
        old,
        new,
        mirror_control(new.bootstrap) as control,
    ):
        start_mirror(new.bootstrap, "", login)
        wait_until(lambda: "Access denied" in str(control.status().problems), state=control.status)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
        assert wait_until_caught_up(new.bootstrap).copied_offsets == {("orders", 0): 1}
