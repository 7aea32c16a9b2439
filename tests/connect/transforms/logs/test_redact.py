"""Redact: what it finds, where it looks, and that its shortcut for batches misses nothing."""

from __future__ import annotations

import json
import time
from decimal import Decimal
from random import Random
from typing import Any
from urllib.parse import quote, quote_plus

import msgspec
import pytest

from moldau.connect import BadSettings, Schema
from moldau.connect.encoded_records import JsonValues
from moldau.connect.records import Texts
from moldau.connect.transforms import Record
from moldau.connect.transforms.logs.detectors import BUILT_IN
from moldau.connect.transforms.logs.redact import _Mask
from moldau.connect.transforms.logs.redactor import Redactor
from tests.support.apps.log_transforms import any_value, as_batch, chain_of, chain_of_steps, one_by_one

CARD = "4111111111111111"
MAIL = "ann@example.com"
X = "[REDACTED]"
HASHED = {"mode": "hash", "hash.secret": "sixteen characters"}
# What is between « and » must go, and nothing else.
FOUND = {
    "email": [
        "to=<«a.b+c@mail.example.co.uk»>, '«o'neil@b.ie»'.",
        "«jiří@příklad.cz» /?u=«ann%40example.com»&x",
        "getty@tty1.service logo@2x.png root@host pkg@1.2.3",
        r"«ann%2540example.com» «ann&#64;example.com» «ann\x40example.com» «ann\@example.com»",
        r"\x22«ann@example.com»\x22 a#012«ann@example.com» «j\xfcrg@m\xfcller.de» «\xe9va@example.com»",
        "«jose\u0301@example.com» «सीता@डाटा.भारत» 用户«ann@example.com»登录 «用户@例子.中国»",
    ],
    "card": [
        f"«{CARD}», «4111 1111 1111 1111» 123 «5500-0000-0000-0004» «3782 822463 10005» «4222222222222»",
        f"4000 «4111 1111 1111 1111» pan«{CARD}» q=a%20«4111%201111%201111%201111»",
        f"4111111111111112 1700000000004 0.{CARD} 9{CARD} abcdef01{CARD}abcdef01",
        rf"\x22«{CARD}»\x22 a#012«{CARD}» \xa0«{CARD}» %2522«{CARD}» 5500.0000 0000.0004",
        *(f"«4111{gap}1111{gap}1111{gap}1111»" for gap in (".", "_", "\xa0", r"\xa0", "\u2013", "  ", " - ")),
    ],
    "ipv4": ["«10.0.0.1»:80 «192.168.1.255». 1.2.3.4.5 999.1.1.1", "IP «10.0.0.1».5432 > «10.0.0.2».80: 1.3.6.1.21.5"],
    "ipv6": ["[«2001:db8::1»]:443 addr:«::ffff:1.2.3.4» «1:2:3:4:5:6:7:8»: 10:20:30 std::add 00:1a:2b:3c:4d:5e"],
    "iban": ["«DE89 3704 0044 0532 0130 00» EUR «GB82WEST12345698765432» GB82WEST12345698765433"],
    "phone": ["«+420 601 123 456», «(415) 555-2671» «415-555-2671» +0100 2024-10-10"],
    "secret": [
        """Password=«hunter2»&a=1 "api_key": "«a \\" b»" tokens=5""",
        "Authorization: «Basic dXNlcg==» postgres://u:«p@ss»@db/x Bearer «abcdefghij»",
        f"«eyJhbGciOiJub25lIn0.eyJhIjoxfQ.» «AKIA{'A' * 16}» «ghp_{'a' * 36}»",
        """{"user"=>"ann", "password"=>"«a b»"} password => «x» :token => '«it''s»'""",
        """password:    «y» secret := «z» pwd == «a» pwd -> «b»""",
        "Cookie: «theme=dark; session=abc» sent, Authorization: «ApiKey abc» ok map[Authorization:«[Basic abc]»]",
        "user%5Bpassword%5D=«x»&a=1 SECRET_KEY=«y» password_confirmation=«z» password2=«z» password_policy=long",
        "pg://ann:«a/b»@db/x http://db:80/@ann http://[::1]/a@b [('Authorization', '«Basic x»')] ['token', 'id']",
        "\x1b[3mpassword\x1b[0m\x1b[2m=\x1b[0m«x» n=1",
        """password=«Some("a) b")» n=1 token: «Optional[a b]», secret=«SecretStr('a b')» pwd=«Ab(c» n=2""",
        "db:\n  token: «|\n    a b\n\n    c»\n  port: 1",
        "dial ann:«p:w»@tcp(db:3306)/shop AccountName=a;AccountKey=«a/b==»; curl -s -u ann:«x» https://example.com",
        '[{"name": "DB_PASSWORD", "value": "«x»"}, {"name": "PORT", "value": "1"}, {"name": "token"}, {"value": "a"}]',
        'env {"name":"DB_PASSWORD","value":"«a b»"},{"name":"PORT","value":"1"}',
        "password:\n  Enter it again",
        """got ["authorization", "«Basic x»"] [['a', 'b'], ['cookie', '«c»']] ["Host","a","X-Api-Key","«k1»"]""",
        'Authorization: «Digest username="ann", response="6629"» ok',
        "Server=db;Pwd=«two words»;User=ann DB_PASS=«x» dbPass=«y» bypass=no PWD=/root OLDPWD=/ --- PASS: TestA",
        "<password>«a b»</password> <w:Password Type='t'><![CDATA[«<x>»]]></w:Password> <password/> <tokens>5</tokens>",
        "mysql --password «x» --db-pass '«a b»' -token «t» --password-stdin a --password --help ['--token', '«t»']",
        "ALTER USER ann PASSWORD '«a b»'; IDENTIFIED BY '«x»' PASSWORD('«y»') unexpected token '<' password for ann",
        r"""password=«a&b'c»&n=1 \x22token\x22:\x22«a b»\x22 {\"secret\":\"«a \\\" b»\",\"n\":1} 'token': b'«x»'""",
        'password: «correct horse battery»\nn: 1 {"token": «{"a": "}", "b": [1]}», "n": 1} user[password]=«x»',
        "«-----BEGIN RSA PRIVATE" + " KEY-----\nabc\n-----END RSA PRIVATE KEY-----» end",
    ],
}
ESCAPED = {
    "email": ["q=%22«ann%2Elee%40m%C3%BCller%2Ede»%22"],
    "card": ["q=«4111%2D1111%2D1111%2D1111»&r=«4111%C2%A01111%C2%A01111%C2%A01111»"],
    "ipv4": [r"from%20«10.1.2.3» %20«8.8.8.8» \x22«8.8.8.8»\x22 a#012«10.1.2.3» «10%2E1%2E2%2E3» 100%25 1%2E2%2E3"],
    "ipv6": [r"ip=%5B«2001%3Adb8%3A%3A17»%5D \x22«2001:db8::17»\x22 a\n«fe80::1» 10%3A20%3A30", "\x1b[32m«fe80::1»"],
    "iban": [
        "«DE89+3704+0044+0532+0130+00»&a=1",
        "«DE89%203704%200044%200532%200130%2000» ab",  # in MessagePack, its length is a percent sign
        r"\x22«GB82WEST12345698765432»\x22 to#011«GB82WEST12345698765432» DE89+3704+0044+0532+0130+01",
    ],
    "phone": [
        "q=%22«%2B420601123456»%22&r=«%2B420+601+123+456»&s=«%252B420%2B601%2B123%2B456» t=10%3A11%3A12%2B01000000",
        r"\x22«+420601123456»\x22 #033[1m«415-555-2671» «%28415%29+555-2671»",
    ],
    "secret": [
        r"u=https%3A%2F%2Fann%3A«hunter2»%40h%2Fx pg:\/\/ann:«x»@db",
        "h=Bearer%20«abcdefgh1234» i=Bearer+«abcdefgh1234» Bearer «abcdefgh%2B1234» curl+-u+ann:«x»",
        "password=«%28a%20b»&n=1 HTTP/1.1",
        'token:«#011"a b»" n=1',
    ],
}
FOUND = {name: texts + ESCAPED[name] for name, texts in FOUND.items()}
CASES = [(name, text) for name, texts in FOUND.items() for text in texts]


def unmarked(text: str) -> str:
    return text.replace("«", "").replace("»", "")


def redacted(value: Any, **own: str) -> Any:
    return one_by_one(chain_of("Redact", own), [value])[0]


@pytest.mark.parametrize(("name", "text"), CASES)
def test_each_pattern_redacts_and_counts_its_matches(name: str, text: str) -> None:
    chain = chain_of("Redact", {"patterns": name})
    assert one_by_one(chain, [unmarked(text)]) == [X.join(part.rpartition("»")[2] for part in text.split("«"))]
    assert chain.counts[f"transforms.t.{name}"] == text.count("«")


@pytest.mark.parametrize(("name", "text"), [(name, text) for name, texts in ESCAPED.items() for text in texts])
def test_a_batch_shows_each_escaped_match(name: str, text: str) -> None:
    for word in (word for word in (text, *text.split()) if word.count("«") == word.count("»") > 0):
        given = unmarked(word)
        clean = Redactor([BUILT_IN[name]], _Mask(X)).text(given)
        for values in ([given], Texts([given.encode()]), JsonValues([msgspec.json.encode([given])])):
            assert clean == given or Redactor([BUILT_IN[name]], _Mask(X)).suspects(values), word


@pytest.mark.parametrize("match", ["+420 601 123 456", "2001:db8::17", "ann+a@example.com"])
def test_an_escaped_match_has_the_hash_of_the_plain_one(match: str) -> None:
    forms = [match, quote(match), quote_plus(match), quote(quote(match))]
    assert len(set(redacted(forms, patterns="phone,ipv6,email", **HASHED))) == 1


def test_copies_of_an_escaped_match_are_masked() -> None:
    url = "/?ip=2001%253Adb8%253A%253A17"
    line = {"timestamp": 1, "severity": "info", "message": f"GET {url} by 2001:db8::17", "url": url}
    assert redacted(line, patterns="ipv6", fields="url")["message"] == f"GET /?ip={X} by {X}"


def test_all_types_are_searched_and_kept() -> None:
    value = {"a": [{"b": MAIL}, b"\xff " + MAIL.encode()], "n": [int(CARD), float(CARD), Decimal(CARD), 17]}
    before = repr(value)
    assert repr(redacted(value)) == repr({"a": [{"b": X}, b"\xff " + X.encode()], "n": [0, 0.0, Decimal(0), 17]})
    assert repr(value) == before
    assert redacted({MAIL: 1, "bob@example.com": 2}) == {X: 1, f"{X}2": 2}
    assert redacted({"db": {"Password": ["x", 5]}, "n": 5}, patterns="secret") == {"db": {"Password": [X, 0]}, "n": 5}


def test_the_value_of_a_variable_with_a_secret_name_is_masked() -> None:
    port = {"name": "PORT", "value": "1"}
    value = {"env": [{"name": "DB_PASSWORD", "value": "x"}, port]}
    assert redacted(value, patterns="secret") == {"env": [{"name": "DB_PASSWORD", "value": X}, port]}


@pytest.mark.parametrize(
    "text",
    [
        '["authorization", "«Basic x»"]',
        '{"headers": [["host", "a"], ["Cookie", "«word»"], ["accept", "b"]]}',
        '{"raw": ["Host", "a", "X-Api-Key", "«k1»", "Accept", "b 1"]}',
        '{"changed": ["password", "email"], "allowed": ["Authorization", "Content-Type"], "a": "token", "b": "x 1"}',
        '[["token", "id", "name"], ["invalid token", "try 1"], ["token", 5, "a 1"]]',
    ],
)
def test_the_item_after_a_secret_name_is_masked_unless_it_is_a_name_too(text: str) -> None:
    clean = X.join(part.rpartition("»")[2] for part in text.split("«"))
    assert redacted(unmarked(text), patterns="secret") == clean
    assert redacted(json.loads(unmarked(text)), patterns="secret") == json.loads(clean)


@pytest.mark.parametrize("match", ["ann.miller@example.com", "4111 1111 1111 1111", "10.20.30.40", "+420 601 123 456"])
def test_nothing_is_left_of_a_match_wherever_docker_cuts_it(match: str) -> None:
    for cut in range(1, len(match)):
        first = {"message": f"from {match[:cut]}", "severity": "info", "partial_ordinal": "1", "partial_last": "false"}
        last = first | {"message": f"{match[cut:]} is here", "partial_ordinal": "2", "partial_last": "true"}
        for values in ([first, last], JsonValues(list(map(msgspec.json.encode, (first, last))))):
            results = as_batch(chain_of("Redact", {"patterns": "email,card,ipv4,phone"}), values)
            messages = [json.loads(msgspec.json.encode(result))["message"] for result in results]
            assert " ".join(messages).replace(X, "").split() == ["from", "is", "here"], messages


@pytest.mark.parametrize(
    ("text", "parser", "half"),
    [
        ("msg=paid id=7 to=ann.miller@exam", {"parser": "logfmt"}, "miller"),
        ("msg=paid id=7 card=41111111111", {"parser": "logfmt"}, "41111"),
        ("msg=paid id=7 to=ann.miller@exam", {"parser": "logfmt", "target.field": "parsed"}, "miller"),
        ("ller.example=x msg=paid id=7 end=x", {"parser": "logfmt"}, "ller"),
        (
            "x id=7 x to:miller@exam",
            {"parser": "regex", "parser.regex": r"\w+ id=(?P<id>7) x to:(?P<user>\w+)@.*"},
            "miller",
        ),
    ],
)
def test_no_parsed_field_keeps_a_word_that_docker_has_cut(text: str, parser: dict[str, str], half: str) -> None:
    piece = {"message": text, "severity": "info", "partial_ordinal": "2", "partial_last": "false"}
    (value,) = one_by_one(chain_of_steps(("Parse", parser), ("Redact", {})), [piece])
    assert half not in json.dumps(value)
    assert str(value.get("parsed", value)["id"]) == "7"


def test_all_that_belongs_to_a_secret_field_is_masked() -> None:
    value = {"token": {"a": "t", "b": [{"c": "t"}]}, "pwd_": "t", "cookie.id": "t", "argv": ["--password", "t", "k"]}
    value |= {"DB_PASS": "t", "PWD": "k", "compass": "k"}
    clean = json.dumps(value).replace('"t"', f'"{X}"')
    assert json.dumps(redacted(value, patterns="secret")) == redacted(json.dumps(value), patterns="secret") == clean


@pytest.mark.parametrize("kind", [bytes.decode, bytes, msgspec.Raw])
def test_json_stays_json(kind: Any) -> None:
    given = rb'{"a": "x\n\u0061nn\u0040example.com", "n": 4111111111111111, "p": 1.10, "a": "{\"token\":\"t\"}"}'
    clean = rb'{"a": "x\n[REDACTED]", "n": 0, "p": 1.10, "a": "{\"token\":\"[REDACTED]\"}"}'
    assert redacted(kind(given), patterns="email,card,secret") == kind(clean)


def test_only_the_selected_fields_are_redacted() -> None:
    value = {"a": {"b": MAIL, "c": MAIL}, "a.d": MAIL, "e": [{"f": MAIL, "g": MAIL}]}
    clean = {"a": {"b": X, "c": MAIL}, "a.d": X, "e": [{"f": X, "g": MAIL}]}
    for given in (value, msgspec.Raw(json.dumps(value).encode())):
        assert redacted(given, **{"fields": "a,a.*,e.f", "except": "a.c"}) == clean


def test_custom_patterns_and_replacements_are_applied() -> None:
    own = {"regex.id": r"id=(?<redact>\d+)", "replacement": "<{pattern}>", "patterns": "email"}
    assert redacted(f"id=12 {MAIL}", **own) == "id=<id> <email>"


def test_a_hash_is_the_same_for_the_same_data_and_secret() -> None:
    first, second, third = redacted([CARD, "4111 1111 1111 1111", "5500000000000004"], **HASHED)
    assert first == second != third
    assert first.startswith("[card:")
    assert first != redacted(CARD, **HASHED | {"hash.secret": "another long secret"})


@pytest.mark.parametrize(
    ("own", "key", "counter"),
    [({}, MAIL, "keys_not_redacted"), ({"keys": "true"}, X, "keys_redacted"), (HASHED, "[email:", "keys_redacted")],
)
def test_headers_are_redacted_and_keys_on_request_with_the_schema_kept(
    own: dict[str, str], key: str, counter: str
) -> None:
    schema = Schema("struct", fields={"n": Schema("int64"), "absent": Schema("string", default="d")})
    chain = chain_of("Redact", own)
    (record,) = chain.apply([Record("t", {"n": int(CARD)}, MAIL, None, [("h", MAIL.encode())], schema)]).records
    assert record.key.startswith(key)
    assert chain.counts[f"transforms.t.{counter}"] == 1
    assert MAIL not in str(record.headers)
    assert record.value["n"] != int(CARD)
    assert record.value_schema is schema


@pytest.mark.parametrize(
    ("own", "name"),
    [({"patterns": "mail"}, "patterns"), ({"mode": "hash"}, "hash.secret"), ({"regex.a": "("}, "regex.a")],
)
def test_invalid_redact_settings_are_rejected(own: dict[str, str], name: str) -> None:
    with pytest.raises(BadSettings, match=f"transforms.t.{name}"):
        chain_of("Redact", own)


@pytest.mark.slow
@pytest.mark.parametrize("name", BUILT_IN)
def test_the_prefilter_misses_nothing(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    random = Random(name)
    pieces = [part.partition("»")[0] for text in FOUND[name] for part in text.split("«")] + ["token=a", "x", " "]

    def text() -> str:
        whole = "".join(random.choices(pieces, k=random.randint(1, 2)))
        at = random.randrange(len(whole) + 1)
        return whole[:at] + random.choice(["", "", "", " ", "0", "\n", '"', "é"]) + whole[at:]

    def escaped() -> bytes:
        return b'["%b"]' % "".join(f"\\u{ord(each):04x}" for each in text()).encode()

    makers = [text, lambda: {"a": [text().encode()]}, lambda: {text(): 1}, lambda: msgspec.Raw(escaped())]
    makers += [lambda: json.dumps([text()]), lambda: random.choice([int, float, Decimal])(CARD), lambda: {"token": 1}]
    batches: list[Any] = [[random.choice(makers)() for _ in range(5)] for _ in range(40)]
    batches += [Texts([text().encode() for _ in range(5)]) for _ in range(20)]
    batches += [[any_value(random), text()] for _ in range(10)]
    objects = [{"t": 10**12, "a": text(), "b": [text(), random.choice([1, 1, int(CARD)])]} for _ in range(60)]
    batches.append(JsonValues(list(map(msgspec.json.encode, [*objects, *({text(): 1} for _ in range(9))]))))
    fast, plain = (chain_of("Redact", {"patterns": name}) for _ in "12")
    results = [as_batch(fast, each) for each in batches]
    monkeypatch.setattr(Redactor, "suspects", lambda _, values: dict.fromkeys(range(len(values)), ()))
    assert results == [one_by_one(plain, each) for each in batches]
    assert fast.counts == plain.counts
    assert fast.counts[f"transforms.t.{name}"] > 30


@pytest.mark.slow
@pytest.mark.parametrize("size", [8000, pytest.param(60_000, marks=pytest.mark.prove)])
def test_long_and_malformed_values_end_in_linear_time(size: int) -> None:
    """Linear work needs hundredths of a CPU second for such a value, and quadratic work several seconds."""
    chain = chain_of("Redact", {"patterns": ",".join(BUILT_IN)})
    units = ("a", "@", "a@a.", "4", "4111 ", ":", "1.", "AA11 ", "eyJ", "://a:", 'token="\\', "[", '{"a":', "+1")
    units += ("%25", "%C3", "a+", "%208.8.8.8", "token%3D%28")
    for unit in (*units, "token", "token=[", "<token ", "--token ", "cookie:a;", "token:a b=", "\\", "password:x\n"):
        began_s = time.thread_time()
        (clean,) = as_batch(chain, [f"{unit * (size // len(unit))} {MAIL}"])
        assert time.thread_time() - began_s < size / 15_000, unit
        assert MAIL not in clean


def test_a_value_that_is_nested_too_deeply_is_rejected() -> None:
    value: Any = MAIL
    for _ in range(5000):
        value = [value]
    result = chain_of("Redact").apply([Record("t", value)])
    assert (result.records, list(result.rejected)) == ([], [0])


def test_a_match_in_binary_data_is_masked_with_one_warning(caplog):
    chain = chain_of("Redact")
    assert one_by_one(chain, [f"\x1b[1m {MAIL}".encode(), b"\x00\x01 no match"])[0] == f"\x1b[1m {X}".encode()
    assert not caplog.records
    for _ in range(2):
        assert one_by_one(chain, [f"\x00\x01 {MAIL}".encode()]) == [f"\x00\x01 {X}".encode()]
    assert caplog.text.count("changed the length of binary data") == 1
