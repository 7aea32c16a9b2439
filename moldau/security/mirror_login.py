"""Defines the login with which a mirror connects to its source: a JSON object of librdkafka's settings.

No setting names a file, because a request must not make a broker read its own files.
"""

from __future__ import annotations

import json

from moldau.core.base.documents import load_document
from moldau.core.base.errors import ConfigError
from moldau.security.sasl.sasl_client import MECHANISMS, OAUTHBEARER

LOGIN_BYTES_MAX = 24_000  # after encryption, this still fits into one config value
EXTENSIONS = "sasl.extensions"  # NAME=VALUE pairs with commas between them; librdkafka does not have this setting
AWS_MSK_IAM = "AWS_MSK_IAM"  # the mechanism's name in Java's settings; on the wire, it is OAUTHBEARER
AWS_REGION = "sasl.aws.region"
AWS_PROFILE = "sasl.aws.profile"
AWS_ROLE = "sasl.aws.role.arn"
AWS_SESSION = "sasl.aws.role.session.name"
AWS_STS_REGION = "sasl.aws.sts.region"  # where the role is assumed; the default is the source's region
_ENDPOINT = "sasl.oauthbearer.token.endpoint.url"
LOGIN_KEYS = (
    "security.protocol",
    "ssl.ca.pem",
    "ssl.certificate.pem",
    "ssl.key.pem",
    "ssl.key.password",
    "ssl.endpoint.identification.algorithm",
    "enable.ssl.certificate.verification",
    "sasl.mechanism",
    "sasl.username",
    "sasl.password",
    EXTENSIONS,
    _ENDPOINT,
    "https.ca.pem",
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.secret",
    "sasl.oauthbearer.scope",
    AWS_REGION,
    AWS_PROFILE,
    AWS_ROLE,
    AWS_SESSION,
    AWS_STS_REGION,
)


def parse_login(text: str) -> dict[str, str]:
    """Parse and check a mirror's login. Raise ConfigError if it is unusable; the message has no secret."""
    if len(text.encode()) > LOGIN_BYTES_MAX:
        raise ConfigError(
            f"The login exceeds {LOGIN_BYTES_MAX} bytes. Name only the source's CA, or none if it is public."
        )
    try:
        login = load_document(json.loads, text)
    except ValueError:
        login = None
    if not isinstance(login, dict) or not all(key in LOGIN_KEYS and isinstance(login[key], str) for key in login):
        raise ConfigError(f"A mirror's login is a JSON object with strings for {', '.join(LOGIN_KEYS)}.")
    protocol = login["security.protocol"] = login.get("security.protocol", "").upper()
    if protocol not in ("SSL", "SASL_SSL", "SASL_PLAINTEXT"):
        raise ConfigError("A mirror's login needs security.protocol: SSL, SASL_SSL or SASL_PLAINTEXT.")
    if _ENDPOINT in login and not login[_ENDPOINT].startswith(("http://", "https://")):
        raise ConfigError(f"{_ENDPOINT} must be an HTTP or HTTPS address, because a mirror reads no token file.")
    if protocol == "SSL":
        return {key: value for key, value in login.items() if not key.startswith("sasl.")}
    mechanism = login.get("sasl.mechanism")
    needed = ["sasl.username", "sasl.password"]
    if mechanism == OAUTHBEARER:
        client = [_ENDPOINT, "sasl.oauthbearer.client.id", "sasl.oauthbearer.client.secret"]
        needed = [] if login.get("sasl.password") else client
    elif mechanism == AWS_MSK_IAM:
        needed = [AWS_REGION]
        if protocol != "SASL_SSL":
            raise ConfigError(f"{AWS_MSK_IAM} needs security.protocol=SASL_SSL.")
        if login.get(AWS_PROFILE) and login.get(AWS_ROLE):
            raise ConfigError(f"{AWS_MSK_IAM} takes a profile or a role. To use both, set role_arn in the profile.")
    elif mechanism not in MECHANISMS:
        raise ConfigError(f"A mirror's sasl.mechanism must be {', '.join(MECHANISMS)}, {OAUTHBEARER} or {AWS_MSK_IAM}.")
    if missing := [key for key in needed if not login.get(key)]:
        raise ConfigError(f"{mechanism} needs {' and '.join(missing)}.")
    return login
