"""Certificates are read as `cryptography` wrote them, and nothing else passes for one. Java's names: interop."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509 as oracle
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.security.tls import x509
from tests.support.scale import examples

KEY = ec.generate_private_key(ec.SECP256R1())
ENDS = datetime(2049, 12, 31, 23, 59, 59, tzinfo=UTC)


def certificate(subject: oracle.Name, ends: datetime = ENDS) -> bytes:
    """DER of a certificate that signs itself."""
    begin = datetime(2020, 1, 1, tzinfo=UTC)
    builder = oracle.CertificateBuilder().subject_name(subject).issuer_name(oracle.Name([])).serial_number(7)
    builder = builder.public_key(KEY.public_key()).not_valid_before(begin).not_valid_after(ends)
    return builder.sign(KEY, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


@pytest.mark.parametrize("ends", [ENDS, ENDS + timedelta(seconds=1), ENDS + timedelta(days=40000)])
def test_the_expiry_time_is_read_from_a_certificate(ends: datetime) -> None:
    name = oracle.Name([oracle.NameAttribute(NameOID.COMMON_NAME, "x")])
    assert x509.certificate(certificate(name, ends)).ends_at == int(ends.timestamp())


@pytest.mark.parametrize(
    ("values", "name"),
    [
        ([(NameOID.COUNTRY_NAME, "DE"), (NameOID.ORGANIZATION_NAME, "A, B"), (NameOID.COMMON_NAME, "x")],
         r"CN=x,O=A\, B,C=DE"),
        ([(NameOID.COMMON_NAME, ' #a"b+ ')], '''CN=\\ \\#a\\"b\\+\\ '''),
        ([(NameOID.EMAIL_ADDRESS, "a@b")], "1.2.840.113549.1.9.1=#1603614062"),
        ([(NameOID.USER_ID, "ü"), (NameOID.DOMAIN_COMPONENT, "org")], "DC=org,UID=ü"),
    ],
)  # fmt: skip
def test_the_subject_name_is_read_from_a_certificate(
    values: list[tuple[oracle.ObjectIdentifier, str]], name: str
) -> None:
    subject = oracle.Name([oracle.NameAttribute(kind, value) for kind, value in values])
    assert x509.certificate(certificate(subject)).subject == name


WHOLE = certificate(oracle.Name([oracle.NameAttribute(NameOID.COMMON_NAME, "x")]))


@settings(max_examples=examples(100))
@given(st.binary(max_size=60), st.integers(0, 400))
def test_damaged_input_raises_nothing_but_value_error(noise: bytes, at: int) -> None:
    whole = WHOLE
    for hostile in (noise, whole[:at], whole[:at] + noise + whole[at:]):
        try:
            x509.certificate(hostile)
        except ValueError:
            pass


def test_a_pem_file_may_hold_several_certificates() -> None:
    pem = oracle.load_der_x509_certificate(WHOLE).public_bytes(serialization.Encoding.PEM)
    assert [each.subject for each in x509.in_pem(b"noise\n" + pem + b"\n" + pem)] == ["CN=x", "CN=x"]


def test_pem_on_one_line_gets_its_line_breaks_back() -> None:
    pem = oracle.load_der_x509_certificate(WHOLE).public_bytes(serialization.Encoding.PEM).decode()
    assert x509.pem_lines(pem) == pem
    assert x509.pem_lines(f"{pem}{pem}".replace("\n", " ")) == pem + pem
    assert x509.pem_lines(pem.replace("\n", r"\n")) == x509.pem_lines(pem.replace("\n", r"\r\n")) == pem
    assert x509.pem_lines("no PEM") == "no PEM"
