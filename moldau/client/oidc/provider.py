"""Implements the OpenID Connect flows: authorization code with PKCE, device authorization, refresh and logout.

This module needs the `sso` extra.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from authlib.common.urls import add_params_to_uri
from authlib.oauth2.rfc7636 import create_s256_code_challenge

from moldau.client.errors import ProviderRejected, ProviderUnavailable, SignOnFailed
from moldau.client.oidc.endpoints import Endpoints
from moldau.client.oidc.id_tokens import verified_claims
from moldau.client.oidc.model import CodeRequest, OidcSettings, Tokens
from moldau.core.base.errors import ConfigError
from moldau.core.net.access_token import LIFE_S, expiry_of

_DEVICE_GRANT = "urn:ietf:params:oauth:grant-type:device_code"
_SLOW_DOWN_S = 5  # RFC 8628, section 3.5
_SCOPE_REJECTIONS = ("invalid_scope", "invalid_request")
_OWN_PARAMETERS = {
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
}


class _DeviceResponse(msgspec.Struct):
    device_code: str
    user_code: str
    expires_in: float
    verification_uri: str = ""
    verification_url: str = ""  # Google's name for it
    verification_uri_complete: str | None = None
    interval: float = 5


class _TokenResponse(msgspec.Struct):
    access_token: str
    expires_in: float | None = None
    refresh_token: str | None = None
    id_token: str | None = None


class _KeySet(msgspec.Struct):
    keys: list[dict[str, Any]]


class IdentityProvider:
    """A thread-safe client of an OpenID Connect provider.

    Calls block. They raise SignOnFailed, or ConfigError if the settings do not fit the provider.
    """

    def __init__(self, settings: OidcSettings, now_s: Callable[[], float] = time.time) -> None:
        if reserved := _OWN_PARAMETERS & settings.parameters.keys():
            raise ConfigError(f"the authorization parameter {min(reserved)} is set by Moldau, and cannot be changed")
        self.settings = settings
        self.endpoints = Endpoints(settings)
        self.now_s = now_s

    def authorization_url(self, request: CodeRequest) -> str:
        """Return the provider's page at which a browser starts to log in."""
        query = {
            **self._authorization_parameters(request.verifier),
            "response_type": "code",
            "client_id": self.settings.client_id,
            "redirect_uri": request.redirect_uri,
            "state": request.state,
            "nonce": request.nonce,
        }
        return str(add_params_to_uri(self.endpoints.metadata.authorization_endpoint, query))

    def redeem(self, request: CodeRequest, response: Mapping[str, str]) -> Tokens:
        """Exchange the code in the callback's query for tokens. The caller has looked up `request` by its state."""
        metadata = self.endpoints.metadata
        if "error" in response:
            raise ProviderRejected(response["error"], response.get("error_description", ""))
        names_issuer = "iss" in response or metadata.authorization_response_iss_parameter_supported
        if names_issuer and response.get("iss") != metadata.issuer:  # RFC 9207
            raise SignOnFailed(f"the response does not come from the issuer {metadata.issuer}")
        grant = {
            "grant_type": "authorization_code",
            "code": response.get("code", ""),
            "redirect_uri": request.redirect_uri,
            "code_verifier": request.verifier,
        }
        return self._request_tokens(grant, nonce=request.nonce)

    def log_in_device(self, show: Callable[[str, str], None], sleep: Callable[[float], None] = time.sleep) -> Tokens:
        """Call `show` with an address and a code, and wait until the user has confirmed the code in any browser."""
        endpoint = self.endpoints.metadata.device_authorization_endpoint
        if not endpoint:
            raise ConfigError(f"{self.settings.issuer} does not offer the device authorization grant")
        verifier = secrets.token_urlsafe()  # if a Keycloak client requires PKCE, it does so in this flow too
        device = self.endpoints.post(endpoint, self._authorization_parameters(verifier), _DeviceResponse)
        deadline_s = self.now_s() + device.expires_in
        show(device.verification_uri_complete or device.verification_uri or device.verification_url, device.user_code)
        grant = {"grant_type": _DEVICE_GRANT, "device_code": device.device_code, "code_verifier": verifier}
        interval_s = device.interval
        expired = SignOnFailed("the code expired before it was confirmed")
        failure = expired
        while self.now_s() < deadline_s:
            sleep(interval_s)
            try:
                return self._request_tokens(grant)
            except ProviderUnavailable as error:
                failure = error
                interval_s += _SLOW_DOWN_S
            except ProviderRejected as error:
                failure = expired
                if error.code == "slow_down":
                    interval_s += _SLOW_DOWN_S
                elif error.code != "authorization_pending":
                    raise
        raise failure

    def refresh(self, tokens: Tokens) -> Tokens:
        """Return new tokens for the same user. The provider may invalidate the old refresh token.

        If the provider is unavailable or gave no refresh token, return `tokens` until the access token expires.
        """
        if not tokens.refresh_token:
            if self.now_s() >= tokens.expires_s:
                raise SignOnFailed("the access token has expired, and the provider gave no refresh token")
            return tokens
        try:
            return self._refreshed(tokens)
        except ProviderUnavailable:
            if self.now_s() >= tokens.expires_s:
                raise
            return tokens

    def revoke(self, tokens: Tokens) -> None:
        """Invalidate the refresh token, if the provider offers that. The access token stays valid until it expires."""
        if tokens.refresh_token and (endpoint := self.endpoints.metadata.revocation_endpoint):
            self.endpoints.send(endpoint, {"token": tokens.refresh_token, "token_type_hint": "refresh_token"})

    def logout_url(self, tokens: Tokens, return_url: str, length_max: int = 0) -> str | None:
        """Return the page that ends the browser's session at the provider, or None if there is no such page.

        The URL has the ID token, without which a provider may ask for a confirmation. If it would then be longer than a
        nonzero `length_max`, the token is left out.
        """
        endpoint = self.endpoints.metadata.end_session_endpoint
        if not endpoint:
            return None
        query = {"client_id": self.settings.client_id, "post_logout_redirect_uri": return_url}
        short = str(add_params_to_uri(endpoint, query))
        complete = str(add_params_to_uri(short, {"id_token_hint": tokens.id_token}))
        return short if 0 < length_max < len(complete) else complete

    @property
    def _scope(self) -> str:
        return " ".join(dict.fromkeys(["openid", "profile", *self.settings.scopes]))

    def _refreshed(self, tokens: Tokens) -> Tokens:
        """Redeem the refresh token for the configured scopes.

        A refresh token of Microsoft Entra is valid for any API, so only the scope selects the access token's audience.
        Other providers reject a scope that they did not grant. Without a scope, they renew the one that they granted.
        """
        grant = {"grant_type": "refresh_token", "refresh_token": tokens.refresh_token}
        if self.settings.scopes:
            try:
                return self._request_tokens(grant | {"scope": self._scope}, tokens)
            except ProviderRejected as error:
                if error.code not in _SCOPE_REJECTIONS:
                    raise
        return self._request_tokens(grant, tokens)

    def _authorization_parameters(self, verifier: str) -> dict[str, str]:
        return {
            **self.settings.parameters,
            "scope": self._scope,
            "code_challenge": create_s256_code_challenge(verifier),
            "code_challenge_method": "S256",
        }

    def _request_tokens(self, grant: dict[str, str], previous: Tokens | None = None, *, nonce: str = "") -> Tokens:
        """Send a grant to the token endpoint, and verify the response. A refresh passes its `previous` tokens."""
        metadata = self.endpoints.metadata
        if resource := self.settings.parameters.get("resource"):  # RFC 8707 repeats it in token requests
            grant = {**grant, "resource": resource}
        # Fetch the keys first. A failure after the grant would lose the successor of a refresh token that is used up.
        keys = self.endpoints.get(metadata.jwks_uri, _KeySet).keys
        now_s = self.now_s()
        response = self.endpoints.post(metadata.token_endpoint, grant, _TokenResponse)
        if id_token := response.id_token:
            client_id = self.settings.client_id
            claims = verified_claims(
                id_token, keys, issuer=metadata.issuer, client_id=client_id, nonce=nonce, now_s=now_s
            )
            subject = str(claims["sub"])
            name = str(claims.get("preferred_username") or claims.get("email") or subject)
        elif previous:
            id_token = previous.id_token
            subject = previous.subject
            name = previous.name
        else:
            raise SignOnFailed("the provider gave no ID token; allow the scope openid for this client")
        if previous and subject != previous.subject:
            raise SignOnFailed("the refreshed ID token names another user")
        expires_s = now_s + response.expires_in if response.expires_in else expiry_of(response.access_token)
        return Tokens(
            subject=subject,
            name=name,
            access_token=response.access_token,
            refresh_token=response.refresh_token or (previous.refresh_token if previous else ""),
            id_token=id_token,
            issued_s=now_s,
            expires_s=expires_s or now_s + LIFE_S,
        )
