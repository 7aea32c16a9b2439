"""Translates the functions of network addresses, which only captured tables have."""

from __future__ import annotations

from moldau.sql.postgres.dialect.errors import unsupported
from moldau.sql.postgres.dialect.table import Call, rule


@rule("host(any) -> text")
def _host(call: Call) -> str:
    [address] = call.arguments
    if address.type.name not in ("inet", "cidr"):
        raise unsupported(f"host of the type {address.type.name}", "for text, use split_part(address, '/', 1)")
    return f"split_part({address}, '/', 1)"
