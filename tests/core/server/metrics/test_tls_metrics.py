"""Handshakes and certificates on the page of metrics."""

from __future__ import annotations

from pathlib import Path

from moldau.security.tls import x509
from tests.support.brokers.in_process import InProcessBroker
from tests.support.deploy.metrics_scrape import samples
from tests.support.security.certificates import Site
from tests.support.security.tls import client_context
from tests.support.waiting import wait_until


def test_handshakes_and_certificate_expiry_are_exported(tmp_path: Path) -> None:
    site = Site(tmp_path)
    with InProcessBroker(tmp_path / "data", site.settings()) as broker:
        client_context().wrap_socket(broker.connect().socket).close()
        broker.connect().socket.close()
        ends_at = x509.in_pem(Path(site.broker).read_bytes())[0].ends_at
        assert samples(broker).get("moldau_tls_certificate_end_seconds", listener="SSL") == ends_at

        def counted() -> tuple[float, ...]:
            page = samples(broker)
            total = [page.get("moldau_tls_handshakes_total", outcome=outcome) for outcome in ("done", "failed")]
            return (*total, page.get("moldau_tls_handshakes_open"))

        wait_until(lambda: counted() == (1, 1, 0), "both are counted")
