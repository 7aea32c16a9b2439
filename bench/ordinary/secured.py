"""Starts brokers whose clients use TLS, log in with SCRAM, and have only the rights that ACLs give them.

Other rows cannot share these brokers, because an authorizer checks the requests of all listeners.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from confluent_kafka.admin import AdminClient, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion

from bench.sides import JAAS, PASSWORD, USER, Side
from moldau.client.admin.acls import create_acls
from moldau.client.config import Connection
from moldau.security import acl_text

MECHANISM = "SCRAM-SHA-256"
CONFIGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",  # the controller, and the plaintext clients that prepare a row
    "sasl.enabled.mechanisms": MECHANISM,
    f"listener.name.sasl_ssl.{MECHANISM.lower()}.sasl.jaas.config": (
        "org.apache.kafka.common.security.scram.ScramLoginModule required;"
    ),
}


class SecuredSide(Side):
    """A broker with an authorizer and one user, who may use the topics and groups of the ordinary load."""

    def __init__(self, name: str, directory: Path) -> None:
        super().__init__(name, directory, secured=True)
        del self.broker.configs[JAAS]
        self.broker.configs |= CONFIGS

    def start(self) -> None:
        self.broker.start()
        admin = AdminClient({"bootstrap.servers": self.broker.bootstrap})
        hashing = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
        credential = UserScramCredentialUpsertion(USER, hashing, PASSWORD.encode())
        admin.alter_user_scram_credentials([credential])[USER].result(30)
        connection = Connection.build(self.broker.bootstrap, "")
        for right in "read on topic", "write on topic", "read on group":
            create_acls(
                connection, acl_text.entries(["allow", f"User:{USER}", *right.split(), "prefixed", "ordinary-"])
            )

    def client_settings(self) -> dict[str, str]:
        return {
            "bootstrap.servers": f"{self.broker.host}:{self._ports['SASL_SSL']}",
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self._site.ca),
            "sasl.mechanism": MECHANISM,
            "sasl.username": USER,
            "sasl.password": PASSWORD,
        }


def started_secured(names: Sequence[str], directory: Path) -> list[Side]:
    sides = [SecuredSide(name, directory) for name in names]
    for side in sides:
        side.start()
    return list(sides)
