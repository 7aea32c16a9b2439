"""Decides whether a connector applies the parameter `currentSchema` of its JDBC URL.

Releases up to 0.4 ignored that parameter if `options` came after it. A connector that began that way has its tables and
offsets in the default schema, and must stay there.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import closing

from moldau.connect.connector import Connector
from moldau.connect.settings import Setting
from moldau.connect.sql.address import Address, PostgreSQLAddress
from moldau.connect.sql.database import Database

logger = logging.getLogger("moldau.connect")


class CurrentSchemaSettings(Connector, ABC):
    """A connector whose URL may have the parameter `currentSchema`."""

    current_schema = Setting(
        "moldau.current.schema",
        str,
        "auto",
        allowed=("auto", "apply", "ignore"),
        doc="Whether the URL's `currentSchema` applies. `auto` applies it, unless `options` follows it and the stored "
        "offsets belong to the default schema.",
    )

    @abstractmethod
    def address(self) -> Address:
        """Return the address that the URL names. Raise ValueError if the connection settings are invalid."""

    @property
    def offsets_decide_schema(self) -> bool:
        """Whether the stored offsets are needed to choose the connector's schema."""
        address = self.address()
        return self.current_schema == "auto" and isinstance(address, PostgreSQLAddress) and address.has_later_options

    def choose_address(
        self, connect: Callable[[Address], Database], began_without_schema: Callable[[Database, Database], bool]
    ) -> Address:
        """Return the address to use, with or without the URL's `currentSchema`.

        Args:
            connect: Opens a database. It is called only if the stored offsets decide.
            began_without_schema: Takes a connection with the schema and a connection without it, and returns whether
                the stored offsets belong to the second one.
        """
        address = self.address()
        if not isinstance(address, PostgreSQLAddress) or address.without_schema is None:
            return address
        if not self.offsets_decide_schema:
            return address.without_schema if self.current_schema == "ignore" else address
        with closing(connect(address)) as with_schema, closing(connect(address.without_schema)) as without_schema:
            if not began_without_schema(with_schema, without_schema):
                return address
        logger.warning(
            "%s ignores currentSchema in connection.url, as releases up to 0.4 did, because its offsets belong to the "
            "default schema. To stay there, set moldau.current.schema=ignore. To change to the URL's schema, set "
            "moldau.current.schema=apply",
            self.name,
        )
        return address.without_schema
