"""`moldau check`: a readiness probe for containers and scripts. It imports little, so that it starts quickly."""

from __future__ import annotations

import json
import socket

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import output_option
from moldau.cli.common.output import emit_object, message
from moldau.cli.common.platform_defaults import platform_use, running_platform
from moldau.cli.common.platform_socket import STATUS, RunningPlatform, ask

DEFAULT = "127.0.0.1:9644"
RESPONSE_MAX = 64 * 1024
_WILDCARDS = {"0.0.0.0": "127.0.0.1", "::": "::1", "": "127.0.0.1"}


@click.command()
@click.argument("address", envvar="MOLDAU_METRICS_LISTENER", required=False, metavar="[HOST:PORT]")
@click.option(
    "--timeout", "timeout_s", type=click.FloatRange(min=0.1), default=5.0, show_default=True, help="Seconds to wait."
)
@output_option
def check(address: str | None, timeout_s: float, output: str) -> int:
    """Check whether a broker is ready. HOST:PORT is its moldau.metrics.listener.

    Exits with 0 if the broker is ready, 6 if not, and 5 if it does not respond.

    \b
    [env: MOLDAU_METRICS_LISTENER; default: the broker of this folder's platform, or 127.0.0.1:9644]
    """
    if address is None and (platform := running_platform(DEFAULT, "broker")):
        platform_use().adopt(platform, f"broker {platform.addresses['broker']}")
        if not platform.metrics or platform.metrics.endswith(":0"):
            return _check_through_platform(platform, timeout_s, output)
        address = platform.metrics
    host, port = _probe_address(DEFAULT if address is None else address)
    try:
        status, body = _get(host, port, timeout_s)
    except (OSError, ValueError) as error:
        raise CliError(
            f"no broker answers at http://{host}:{port}/readyz: {error}",
            code=Exit.TIMEOUT,
            hint=platform_use().hint or "the broker needs the setting moldau.metrics.listener",
        ) from None
    facts = json.loads(body)
    for reason in facts["reasons"]:
        message(f"not ready: {reason}")
    emit_object(output, facts, lambda: [f"broker {facts['node_id']} is {'' if facts['ready'] else 'not '}ready"])
    return Exit.OK if status == 200 else Exit.CHECK_FAILED


def _check_through_platform(platform: RunningPlatform, timeout_s: float, output: str) -> int:
    """Ask `moldau up` whether its broker is ready, print the result, and return the exit code.

    This is for a broker without a known metrics listener.
    """
    report = ask(platform.socket_path, STATUS, timeout_s) or {"parts": []}
    state = next((row["state"] for row in report["parts"] if row["part"] == "broker"), "stopped")
    reasons = [] if state == "running" else [f"the broker is {state}"]
    emit_object(output, {"ready": not reasons, "reasons": reasons}, lambda: reasons or ["the broker is ready"])
    return Exit.CHECK_FAILED if reasons else Exit.OK


def _probe_address(address: str) -> tuple[str, int]:
    """Return the host and port to connect to. A wildcard address becomes the loopback address."""
    host, _, port = address.rpartition("://")[2].rpartition(":")
    host = host.strip("[]")
    if not port.isdecimal() or int(port) > 65535:
        raise CliError(f"{address!r} is not HOST:PORT", code=Exit.USAGE)
    return _WILDCARDS.get(host, host), int(port)


def _get(host: str, port: int, timeout_s: float) -> tuple[int, str]:
    """Request /readyz, and return the HTTP status and the body.

    Raise OSError if the connection fails, and ValueError if the response is not from a broker.
    """
    with socket.create_connection((host, port), timeout=timeout_s) as connection:
        connection.sendall(f"GET /readyz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
        response = b""
        while len(response) < RESPONSE_MAX and (data := connection.recv(RESPONSE_MAX)):
            response += data
    head, _, body = response.partition(b"\r\n\r\n")
    line = head.split(b"\r\n")[0].split(b" ")
    if len(line) < 2 or not line[0].startswith(b"HTTP/1.") or b"application/json" not in head:
        raise ValueError("the response is not from a Moldau broker")
    return int(line[1]), body.decode()
