"""Signs the tokens for Amazon MSK's IAM login with this node's AWS credentials, through AWS's signer library."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from importlib.util import find_spec

from moldau.core.base.errors import ConfigError
from moldau.core.base.extras import install_command
from moldau.core.config.cluster_config import MIRROR_AWS
from moldau.security.errors import LoginFailed
from moldau.security.mirror_login import AWS_MSK_IAM, AWS_PROFILE, AWS_REGION, AWS_ROLE, AWS_SESSION, AWS_STS_REGION

_LIBRARY = "aws_msk_iam_sasl_signer"


def require_usable(login: Mapping[str, str], *, is_enabled: bool) -> None:
    """Raise ConfigError for an IAM login that this node may not or cannot sign.

    The node must allow it, because a request chooses the address that receives a token of the node's own identity.
    """
    if login.get("sasl.mechanism") != AWS_MSK_IAM:
        return
    if not is_enabled:
        raise ConfigError(f"{AWS_MSK_IAM} uses the nodes' own AWS credentials. Set {MIRROR_AWS}=true on all nodes.")
    if find_spec(_LIBRARY) is None:
        raise ConfigError(f"{AWS_MSK_IAM} needs AWS's signer library on all nodes: {install_command('msk')}")


def msk_token(login: Mapping[str, str]) -> str:
    """Return a new token, or raise LoginFailed. This blocks while the library looks for credentials."""
    signer = import_module(f"{_LIBRARY}.MSKAuthTokenProvider")
    region = login[AWS_REGION]
    try:
        if login.get(AWS_ROLE):
            token, _ = signer.generate_auth_token_from_credentials_provider(region, _assume_role(login))
        elif profile := login.get(AWS_PROFILE):
            token, _ = signer.generate_auth_token_from_profile(region, profile)
        else:
            token, _ = signer.generate_auth_token(region)
    except AttributeError:  # the library does not check whether it has found credentials
        raise LoginFailed("this node has no AWS credentials") from None
    except Exception as error:  # noqa: BLE001 - the credential providers' errors have no common base class
        raise LoginFailed(f"cannot sign the IAM login: {error}") from None
    return str(token)


def _assume_role(login: Mapping[str, str]) -> object:
    """Return a provider of the role's credentials. The signer's own way fails on a node without a default region."""
    region = login.get(AWS_STS_REGION) or login[AWS_REGION]
    service = import_module("boto3").Session(region_name=region).client("sts")
    session = login.get(AWS_SESSION, "moldau-mirror")
    keys = service.assume_role(RoleArn=login[AWS_ROLE], RoleSessionName=session)["Credentials"]
    variables = {
        "AWS_ACCESS_KEY_ID": keys["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": keys["SecretAccessKey"],
        "AWS_SESSION_TOKEN": keys["SessionToken"],
    }
    return import_module("botocore.credentials").EnvProvider(variables)
