"""Every caller of an identity provider or a schema registry trusts a private CA by the same rules."""

import ssl
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from moldau.cli.common.oidc_options import identity_provider, oidc_settings
from moldau.core.base.errors import MoldauError
from moldau.core.net import access_token
from moldau.core.server.authentication.jwks import JwksFetchError, fetch_jwks
from moldau.security.tls.certificates import KeyAndCertificate
from moldau.serialization.registry_client import registry_client
from moldau.serialization.settings import SerializerSettings
from tests.support.security.certificates import OURS, Site, authority
from tests.support.security.scripted_provider import ScriptedProvider

LOCATION = "https.ca.location"
REGISTRY_CA = "schema.registry.ssl.ca.location"


def issuing_authority():
    """Return a CA below a root that nobody in these tests trusts."""
    root = authority(OURS)
    key = ec.generate_private_key(ec.SECP256R1())
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer_name=x509.load_pem_x509_certificate(root.certificate).subject,
        subject_name=x509.Name.from_rfc4514_string("CN=issuing"),
        public_key=key.public_key(),
        serial_number=1,
        not_valid_before=now - timedelta(days=1),
        not_valid_after=now + timedelta(days=3),
    ).add_extension(x509.BasicConstraints(True, None), critical=True)
    certificate = builder.sign(serialization.load_pem_private_key(root.key, None), hashes.SHA256())
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return KeyAndCertificate(key.private_bytes(*form), certificate.public_bytes(serialization.Encoding.PEM))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    return Site(tmp_path_factory.mktemp("private"), issuing_authority())


@pytest.fixture(scope="module")
def other_ca(tmp_path_factory):
    return Site(tmp_path_factory.mktemp("other"), authority("other")).ca


@pytest.fixture
def url(site, other_ca, monkeypatch):
    """The address of a server with a certificate from the issuing CA. The system trusts only another CA."""
    monkeypatch.setenv("SSL_CERT_FILE", other_ca)
    monkeypatch.setattr(access_token, "_known", {})
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(site.broker)
    with ScriptedProvider(tls=tls) as provider:
        yield provider.issuer


def sign_on(url, settings, ca_file=None):
    flags = {"issuer": url, "client_id": "c", "client_secret": "", "scopes": (), "parameters": (), "ca_file": ca_file}
    return identity_provider(oidc_settings("--", flags, settings)).endpoints.metadata


def kafka_token(url, settings):
    return access_token.access_token({access_token.ENDPOINT: f"{url}/token", access_token.CLIENT_ID: "c", **settings})


def registry(url, settings):
    with registry_client(url, settings) as client:
        return client.subjects()


def serializer(url, settings, given=None):
    """Get a token from the provider, and send it to the registry. One server plays both."""
    login = {
        "schema.registry.url": url,
        "bearer.auth.credentials.source": "OAUTHBEARER",
        "bearer.auth.issuer.endpoint.url": f"{url}/token",
        "bearer.auth.client.id": "c",
    }
    with closing(SerializerSettings.parse(login | (given or {}), settings).clients()[0]) as client:
        return client.subjects()


@pytest.mark.parametrize("call", [sign_on, kafka_token, registry, serializer])
def test_the_same_client_settings_name_an_issuing_ca(call, url, site):
    with pytest.raises(MoldauError, match="certificate"):
        call(url, {})
    assert call(url, {LOCATION: site.ca})
    with open(site.ca) as file:
        assert call(url, {"https.ca.pem": file.read()})


def test_each_parts_own_setting_names_an_issuing_ca(url, site):
    assert sign_on(url, {}, site.ca)
    assert serializer(url, {}, {REGISTRY_CA: site.ca})
    assert serializer(url, {"ssl.ca.location": site.ca})
    assert fetch_jwks(f"{url}/certs", 60_000, site.ca)


@pytest.mark.parametrize("call", [sign_on, registry, serializer])
def test_the_cas_of_another_service_do_not_replace_the_systems(call, url, site, other_ca, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", site.ca)
    assert call(url, {LOCATION: other_ca})


def test_a_providers_own_setting_replaces_the_systems_cas(url, site, other_ca, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", site.ca)
    with pytest.raises(MoldauError, match="certificate"):
        sign_on(url, {LOCATION: site.ca}, other_ca)
    with pytest.raises(MoldauError, match="certificate"):
        kafka_token(url, {LOCATION: other_ca})
    with pytest.raises(JwksFetchError, match="certificate"):
        fetch_jwks(f"{url}/certs", 60_000, other_ca)
    assert kafka_token(url, {LOCATION: "probe"})


@pytest.mark.parametrize("call", [sign_on, kafka_token, registry, serializer])
def test_an_unusable_ca_is_reported_with_its_setting(call, url, tmp_path):
    with pytest.raises(MoldauError, match=f"{LOCATION}: .*absent: No such file"):
        call(url, {LOCATION: str(tmp_path / "absent")})
    with pytest.raises(MoldauError, match=r"https\.ca\.pem has no certificate"):
        call(url, {"https.ca.pem": "text"})
