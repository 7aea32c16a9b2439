"""Sends single messages of PostgreSQL's protocol, for sequences that no driver lets a test choose."""

import socket
from contextlib import contextmanager
from urllib.parse import urlsplit

from moldau.sql.postgres.protocol.messages import message

STARTUP = message(b"", 3 << 16, "user", "ada", "")
SYNC = message(b"S")


@contextmanager
def raw_client(url, *, logs_in=True):
    with socket.create_connection(("127.0.0.1", urlsplit(url).port), 30) as tcp, tcp.makefile("rwb") as stream:
        if logs_in:
            exchange(stream, STARTUP)
        yield stream


def send(stream, *messages):
    stream.write(b"".join(messages))
    stream.flush()


def responses(stream, *messages):
    """Send messages, and yield each response's type and content up to ReadyForQuery. An error has only its SQLSTATE."""
    send(stream, *messages)
    while kind := stream.read(1):
        content = stream.read(int.from_bytes(stream.read(4)) - 4)
        if kind == b"Z":
            break
        yield kind, content.partition(b"\0C")[2][:5] if kind == b"E" else content


def exchange(stream, *messages):
    """Send messages, and return the letters of the responses up to ReadyForQuery. An error appears as its SQLSTATE."""
    return b" ".join(content if kind == b"E" else kind for kind, content in responses(stream, *messages)).decode()


def parse(text, name=""):
    return message(b"P", name, text, bytes(2))


def bind(portal="", statement="", values=(), formats=()):
    parameters = len(values).to_bytes(2) + b"".join(len(value).to_bytes(4) + value for value in values)
    codes = b"".join(number.to_bytes(2) for number in (len(formats), *formats))
    return message(b"B", portal, statement, bytes(2), parameters, codes)


def execute(portal="", rows_max=0):
    return message(b"E", portal, rows_max)
