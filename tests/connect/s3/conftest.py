"""Makes S3 clients cheap to create."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.security.certificates import issued


@pytest.fixture(scope="module", autouse=True)
def _one_trusted_certificate(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Trust one certificate. Each client would parse all those of the system, even for plain HTTP."""
    path = tmp_path_factory.mktemp("trust") / "ca.pem"
    path.write_bytes(issued("store", "127.0.0.1").certificate)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(path))
        patch.delenv("SSL_CERT_DIR", raising=False)
        yield
