"""Formats the addresses that commands print and pass on."""

from __future__ import annotations


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
