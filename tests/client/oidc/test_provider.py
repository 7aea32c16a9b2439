"""The OpenID Connect flows, and the responses that they reject."""

import ssl

import pytest

from moldau.client.errors import ProviderUnavailable, SignOnFailed
from moldau.client.oidc.model import CodeRequest, OidcSettings
from moldau.client.oidc.provider import IdentityProvider
from moldau.core.base.errors import ConfigError
from tests.support.security.certificates import Site
from tests.support.security.scripted_provider import CLIENT_ID, ScriptedProvider
from tests.support.security.token_issuer import HOUR_S, claims, rs256, rsa_key, token

REQUEST = CodeRequest("http://127.0.0.1/callback")


def log_in(provider, **settings):
    client = provider.client(**settings)
    return client.redeem(REQUEST, provider.authorize(client.authorization_url(REQUEST)))


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"nonce": "other"}, "'nonce'"),
        ({"nonce": None}, "'nonce'"),
        ({"iss": "other"}, "'iss'"),
        ({"aud": "other"}, "'aud'"),
        ({"aud": "other", "azp": CLIENT_ID}, "'aud'"),
        ({"aud": [CLIENT_ID, "other"], "azp": "other"}, "'azp'"),
        ({"exp": 1}, "expired"),
        ({"sub": None}, "'sub'"),
    ],
)
def test_an_id_token_with_a_wrong_claim_is_rejected(provider, changed, reason):
    provider.id_claims = changed
    with pytest.raises(SignOnFailed, match=f"ID token was rejected.*{reason}"):
        log_in(provider)


def test_an_id_token_needs_the_providers_signature(provider):
    good = claims(int(provider.now_s()), iss=provider.issuer, aud=[CLIENT_ID], nonce=REQUEST.nonce, email="a@b")
    provider.token_response = {"id_token": token(good)}
    assert log_in(provider).name == "a@b"
    for id_token in (
        token(good, sign=lambda data: rs256(data, rsa_key("enc"))),
        token(good, {"alg": "none"}, lambda _: b""),
        token(good, {"kid": "other"}),
        "text",
        None,
    ):
        provider.token_response = {"id_token": id_token}
        with pytest.raises(SignOnFailed, match="ID token"):
            log_in(provider)


@pytest.mark.parametrize("response", [{"iss": "other"}, {}, {"error": "access_denied"}])
def test_a_callback_of_another_issuer_or_with_an_error_is_not_redeemed(provider, response):
    with pytest.raises(SignOnFailed, match=response.get("error", "does not come from the issuer")):
        provider.client().redeem(REQUEST, {"code": REQUEST.nonce, **response})
    assert provider.grants == []


@pytest.mark.parametrize(
    ("metadata", "reason"), [({"issuer": "other"}, "another issuer"), ({"end_session_endpoint": "data:,"}, "https")]
)
def test_discovery_rejects_another_issuer_and_insecure_endpoints(provider, metadata, reason):
    provider.metadata = metadata
    with pytest.raises(ConfigError, match=reason):
        log_in(provider)


def test_unsafe_settings_are_rejected_without_a_request(provider):
    with pytest.raises(ConfigError, match="must be https"):
        IdentityProvider(OidcSettings("http://login.invalid", CLIENT_ID))
    with pytest.raises(ConfigError, match="redirect_uri is set by Moldau"):
        provider.client(parameters={"redirect_uri": "other"})


def test_a_redirect_of_the_provider_is_not_followed(provider):
    provider.outage_status = 307
    with pytest.raises(ProviderUnavailable, match="HTTP 307"):
        log_in(provider)
    assert provider.requests == 1


def test_a_private_ca_must_be_named(tmp_path):
    site = Site(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(site.broker)
    with ScriptedProvider(tls=tls) as provider:
        assert log_in(provider, ca_file=str(site.ca)).subject == "alice"
        with pytest.raises(ProviderUnavailable, match="certificate verify failed"):
            log_in(provider)


def test_scopes_parameters_and_the_secret_reach_the_provider(provider):
    provider.metadata = {"token_endpoint_auth_methods_supported": ["client_secret_post"]}
    settings = {"scopes": ("api",), "parameters": {"resource": "kafka"}, "client_secret": "a+b"}
    assert "?resource=kafka&scope=openid+profile+api&" in provider.client(**settings).authorization_url(REQUEST)
    log_in(provider, **settings)
    assert provider.grants[0].items() >= {"resource": "kafka", "client_secret": "a+b"}.items()


def test_a_refresh_keeps_the_tokens_that_the_provider_does_not_replace(provider):
    old = log_in(provider)
    provider.token_response = {"id_token": None, "refresh_token": None}
    new = provider.client().refresh(old)
    assert new.access_token != old.access_token
    assert (new.id_token, new.refresh_token, new.name) == (old.id_token, old.refresh_token, "alice")


@pytest.mark.parametrize(
    ("scopes", "errors", "sent"),
    [
        ((), [], [None]),
        (("api",), [], ["openid profile api"]),
        (("api",), ["invalid_scope"], ["openid profile api", None]),
        (("api",), ["invalid_request"], ["openid profile api", None]),
    ],
)
def test_a_refresh_names_the_configured_scopes_unless_the_provider_rejects_them(provider, scopes, errors, sent):
    old = log_in(provider, scopes=scopes)
    provider.errors = list(errors)
    assert provider.client(scopes=scopes).refresh(old).access_token != old.access_token
    assert [grant.get("scope") for grant in provider.grants[1:]] == sent


def test_a_rejected_refresh_token_is_not_sent_again(provider):
    tokens = log_in(provider, scopes=("api",))
    provider.errors = ["invalid_grant"]
    with pytest.raises(SignOnFailed, match="invalid_grant"):
        provider.client(scopes=("api",)).refresh(tokens)


def test_a_refresh_cannot_change_the_user(provider):
    tokens = log_in(provider)
    provider.id_claims = {"sub": "bob"}
    with pytest.raises(SignOnFailed, match="another user"):
        provider.client().refresh(tokens)


def test_without_a_refresh_token_the_login_lasts_as_long_as_the_access_token(provider):
    provider.token_response = {"refresh_token": None}
    tokens = log_in(provider)
    assert provider.client().refresh(tokens) is tokens
    provider.ahead_s = HOUR_S
    with pytest.raises(SignOnFailed, match="gave no refresh token"):
        provider.client().refresh(tokens)


def test_the_device_flow_polls_as_slowly_as_the_provider_asks(provider):
    provider.errors = ["authorization_pending", "slow_down", "authorization_pending"]
    waits = []
    assert provider.client().log_in_device(print, waits.append).name == "alice"
    assert waits == [0, 0, 5, 5]


@pytest.mark.parametrize(("error", "reason"), [("access_denied", "access_denied"), ("slow_down", "code expired")])
def test_the_device_flow_ends_if_the_user_declines_or_does_nothing(provider, error, reason):
    def sleep(seconds):
        provider.ahead_s += seconds

    provider.errors = [error] * 10
    with pytest.raises(SignOnFailed, match=reason):
        provider.client().log_in_device(print, sleep)
