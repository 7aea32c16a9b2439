"""The TLS context for outgoing connections, which verifies certificates by Java's rules, as Kafka does.

Python's defaults are stricter in two ways. Python 3.13 rejects a CA certificate without the key usage extension, which
many private CAs lack. Older versions require a self-signed root at the end of every chain, while Java trusts any
configured certificate.
"""

from __future__ import annotations

import ssl


def client_context(
    ca_file: str | None = None, ca_directory: str | None = None, ca_text: str | None = None
) -> ssl.SSLContext:
    """Create a client TLS context that trusts the given PEM authorities, or by default the system's.

    Raise OSError if the authorities cannot be loaded.
    """
    if ca_text is not None:  # Python rejects non-ASCII characters, which occur in comments between certificates
        ca_text = ca_text.encode("ascii", "ignore").decode()
    context = ssl.create_default_context(cafile=ca_file, capath=ca_directory, cadata=ca_text)
    context.verify_flags = (context.verify_flags | ssl.VERIFY_X509_PARTIAL_CHAIN) & ~ssl.VERIFY_X509_STRICT
    return context
