r"""Finds secrets in text, in linear time, by their own form or by the name before them.

Bearer tokens, JWTs, private keys, vendors' API keys and passwords in URLs are recognized by their form. Other secrets
follow a name that ends with a word such as password, secret or token. They end as follows:

| Examples | The secret ends |
|---|---|
| `"password"=>"a b"`, `PASSWORD 'a'`, `IDENTIFIED BY 'a'` | At the closing quote |
| `Authorization:[Basic a]`, `<password>a b</password>` | At the closing bracket or tag |
| `["authorization", "Basic x"]` | With the next item |
| `Authorization: ApiKey a`, `Cookie: a=1; b=2` | After the credentials, or the last cookie |
| `Server=db;Pwd=a b;`, or `password: a b` as a whole line | At the semicolon, or the end of the line |
| `DB_PASS=a`, `password => a`, `--password a` | At a space, or a URL's next parameter |
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache

from moldau.connect.transforms.removal.assignments import QUOTE, Span, is_bare, value_span
from moldau.connect.transforms.removal.names import owners

_PASSWORDS = ("password", "passwd", "passphrase")
# "pwd" and "pass" must begin a name or a part of a name, so that "bypass" and "OLDPWD" do not match.
_WORDS = (
    r"(?i:(?:api|access|private|secret)[_-]?key|secret|token|authorization|cookie"
    r"|(?:password|passwd|passphrase)(?:[_-]?(?:confirmation|confirm|repeat|again|new|old)|[0-9])?)"
    r"|(?<![A-Za-z])(?i:pwd|pass)|(?<=[a-z])P(?:wd|ass)|(?<=%[0-9A-F]{2})(?i:pwd|pass)"
)
_NAME = re.compile(rf"(?:{_WORDS})\Z", re.ASCII)
_OPTION = re.compile(rf"--?[\w.-]{{0,64}}?(?:{_WORDS})", re.ASCII)
_WORD = re.compile(rf"(?=[PpSsTtAaCcIi])(?:(?P<word>{_WORDS})|(?i:identified (?:with \w{{1,64}} )?by))", re.ASCII)
_BEFORE_OPTION = re.compile(r"(?<![\w-])--?(?:\w[\w.-]*)?\Z", re.ASCII)
_BEFORE_PAIR = re.compile(rf"(?:(?P<tuple>\()|(?P<nested>(?:\[|\],) ?\[)|[\[,] ?)b?{QUOTE}[\w.-]*\Z", re.ASCII)
_ITEM_NAME = re.compile(r"[\w.-]{1,96}", re.ASCII)
_LIKE_A_NAME = re.compile(r"[A-Za-z_.-]*")
_BEFORE_ELEMENT = re.compile(r"<[\w:.-]*\Z", re.ASCII)
_AT_LINE_START = re.compile(r"(?:\A|\n)[ \t]*[\w.-]*\Z", re.ASCII)
_COLOUR = re.compile(r"\x1b\[[0-9;:]{0,64}m")
_LONGEST_NAME = 96

_SIGN = re.compile(
    rf"(?P<quote>{QUOTE})?(?:\]|%5[Dd])?[ \t]*+(?P<sign>={{1,3}}+>?|->|:=|:|%3[AD]|\\x3[AD])"
    r"""(?:\s++(?=["'\[])|[ \t]*+)(?:=>[ \t]*+)?"""
)
_AFTER_OPTION = re.compile(rf"(?:{QUOTE},?+)?[ \t]*+(?<=[ \t,])(?!--)")
_IN_PAIR = re.compile(rf"{QUOTE}, ?(?=b?{QUOTE})")
_PAIR_ENDS = re.compile(rf"{QUOTE} ?\]")
_BEFORE_LITERAL = re.compile(rf"(?:[ \t]++\(?|\()(?=[EN]?{QUOTE})")
_ELEMENT = re.compile(r"(?:\s[^<>]{0,256}+)?(?<!/)>(?:<!\[CDATA\[(.*?)(?:\]\]>|\Z)|([^<]*+))", re.DOTALL)
_PARAMETER = r"""[\w-]++=(?:\\?"[^"]*+"|[^\s,"'\\]*+)"""
_CREDENTIALS = re.compile(rf"""(?P<scheme>[A-Za-z][\w-]{{0,31}}+) ++(?:{_PARAMETER}(?:, *+{_PARAMETER})*|(?=\S))""")
_SCHEMES = {"basic", "bearer", "token", "apikey", "api-key", "digest", "negotiate", "ntlm", "oauth", "aws4-hmac-sha256"}
_COOKIE = r"""[^\s=;"']++(?:=(?:\\?"[^";\s]*+"|[^\s;"'\\]*+))?"""
_COOKIES = re.compile(rf"{_COOKIE}(?:; *+{_COOKIE})*")
_TO_SEMICOLON = re.compile(r"""[^;="'\n]{1,256}+(?=;)""")
_REST_OF_LINE = re.compile(r"[^\n=:]*+(?=\n|\Z)")
_WRAPPED = re.compile(  # a value in a wrapper, such as Some("x") or Optional[x]
    r"""[A-Z][\w.:]{0,63}+[(\[](?>(?:"[^"\n]{0,256}+"|'[^'\n]{0,256}+'|[^\n)\]]){0,256})[)\]]"""
)
_YAML_BLOCK = re.compile(r"[|>][+-]?[ \t]*+\r?\n([ \t]++)[^\n]*+(?>(?:\n++\1[^\n]*+)*)")
_VALUE_OF_NAME = re.compile(rf"{QUOTE},\s{{0,64}}+{QUOTE}value{QUOTE}:\s{{0,64}}+")

# Patterns for secrets that have a recognizable form. In each pattern, the last group is the secret.
_FORMS = [
    re.compile(form, re.ASCII | re.DOTALL)
    for form in (
        r"Bearer ([\w.~+/=-]{8,}+(?:%(?:2[BbFf]|3[Dd])[\w.~+/=-]*+)*)",
        r"://[^\s/:@]{0,256}+:([^\s/]{1,256})@",
        # A URL's password that contains a slash. The lookahead excludes host:port/path.
        r"""://[^\s/:@\[]{0,256}+:(?![0-9]*+[/?#])([^\s@"']{1,256}+)@""",
        r":([^\s@]{1,256}+)@tcp\(",  # the connection string of Go's MySQL driver
        r"AccountKey=([\w+/=]++)",
        r"""curl [^\n]{0,256}?(?<= )(?:-u|--user) ++["']?[^\s:]{1,256}+:([^\s"']++)""",
        r"(-----BEGIN [A-Z ]{0,20}PRIVATE KEY[A-Z ]{0,6}-----.*?(?:-----END [A-Z ]{0,40}-----|\Z))",
        r"(?<![\w-])(eyJ[\w-]{8,}+\.[\w-]{4,}+\.[\w-]*+|A[KS]IA[A-Z0-9]{16}\b"
        r"|(?:gh[pousr]_|github_pat_|glpat-|xox[abprs]-|[sr]k_live_)[\w-]{16,}+)",
    )
]
# For a fast prefilter: every text with a secret contains one of these strings, after conversion to lower case.
SIGNS = (
    *b"pass pwd secret token authorization cookie key identified bearer :// :\\ eyj akia asia".split(),
    *b"ghp_ gho_ ghu_ ghs_ ghr_ github_pat_ glpat- xox k_live_ @tcp(".split(),
    b"curl ",
    b"curl+",
)


def is_secret_name(name: str) -> bool:
    """Return whether a field with this name holds a secret, or a part of one."""
    return _is_secret_name(name[-256:])


def is_secret_option(argument: object) -> bool:
    """Return whether `argument` is a command-line option, such as `--password`, that is followed by a secret."""
    return type(argument) is str and argument.startswith("-") and _OPTION.fullmatch(argument) is not None


def is_paired_secret(name: object, value: object, *, is_in_pair: bool) -> bool:
    """Return whether a list item is a secret, judging by the item before it.

    `value` is the item, and `name` is the previous item. A list may hold only names, such as `["token", "id"]`. So an
    item that looks like a name is normally not treated as a secret. `is_in_pair` means that the two items form one pair
    in a list of pairs. In that case, even an item that looks like a name can be a secret.
    """
    if type(name) is not str or type(value) is not str or not (_ITEM_NAME.fullmatch(name) and is_secret_name(name)):
        return False
    return is_in_pair or not _LIKE_A_NAME.fullmatch(value)


def find_secrets(text: str) -> Iterator[Span]:
    """Yield the start and end of each secret."""
    yield from _secrets_in(text)
    # Search again without colour codes, which may separate a name from its value. Replacing them by spaces keeps the
    # positions.
    if "\x1b" in text:
        yield from _secrets_in(_COLOUR.sub(lambda code: " " * len(code[0]), text))


def _secrets_in(text: str) -> Iterator[Span]:
    position = 0
    while word := _WORD.search(text, position):
        position = word.end()
        if (span := _value_after(word, text)) is not None and span[0] < span[1]:
            yield span
            position = span[1]
    for form in _FORMS:
        yield from (match.span(match.lastindex or 0) for match in form.finditer(text))


@lru_cache(4096)
def _is_secret_name(name: str) -> bool:
    # PWD is not a secret, because it names the working directory.
    return any(_NAME.search(part, max(0, len(part) - 32)) and part != "PWD" for part in (name, *owners(name)))


def _value_after(word: re.Match[str], text: str) -> Span | None:
    """Return the span of the secret that follows a word such as "password", or None if no value follows."""
    name = (word["word"] or "password").lower()
    end = word.end()
    before = text[max(0, word.start() - _LONGEST_NAME) : word.start()]
    if word["word"] and (sign := _SIGN.match(text, end)):
        return _assigned(word[0], before, sign, text)
    if _BEFORE_OPTION.search(before) and (gap := _AFTER_OPTION.match(text, end)):
        return value_span(text, gap.end())
    if (gap := _IN_PAIR.match(text, end)) and (opening := _BEFORE_PAIR.search(before)):
        start, end = value_span(text, gap.end())
        is_in_pair = opening["tuple"] or (opening["nested"] and _PAIR_ENDS.match(text, end))
        return (start, end) if is_in_pair or not _LIKE_A_NAME.fullmatch(text, start, end) else None
    if gap := _VALUE_OF_NAME.match(text, end):  # a {"name": ..., "value": ...} variable of Kubernetes or ECS
        return value_span(text, gap.end(), in_json=True)
    if _BEFORE_ELEMENT.search(before) and (element := _ELEMENT.match(text, end)):
        return element.span(element.lastindex or 0)
    # Accept SQL such as PASSWORD 'a' only after "password" and "secret". Other words would match messages such as:
    # unexpected token '<'
    if (name == "secret" or name.startswith(_PASSWORDS)) and (gap := _BEFORE_LITERAL.match(text, end)):
        return value_span(text, gap.end())
    return None


def _assigned(word: str, before: str, sign: re.Match[str], text: str) -> Span | None:
    """Return the span of the secret in an assignment such as `password=...`, or None if it is a false alarm."""
    name = word.lower()
    start = sign.end()
    is_whole_word = not (sign["quote"] or before[-1:].isalnum() or before.endswith(("_", "-", ".")))
    # These are not secrets: "PWD=/home/ann" is the working directory in sudo's log, and "PASS: ..." is a test result.
    if is_whole_word and ((word == "PWD" and text.startswith("/", start)) or (name, sign["sign"]) == ("pass", ":")):
        return None
    if not is_bare(text, start):
        return value_span(text, start, in_json=bool(sign["quote"]))
    end = value_span(text, start)[1]
    if whole := _WRAPPED.match(text, start) or _YAML_BLOCK.match(text, start):
        end = max(end, whole.end())
    if name == "cookie" and (cookies := _COOKIES.match(text, start)):
        return start, max(end, cookies.end())
    is_header = (name, sign["sign"]) == ("authorization", ":")
    if (credentials := _CREDENTIALS.match(text, start)) and (is_header or credentials["scheme"].lower() in _SCHEMES):
        after = credentials.end()
        return start, value_span(text, after)[1] if text[after - 1] == " " or is_bare(text, after) else after
    # In a connection string or a line of a settings file, an unquoted secret may contain spaces.
    if before.rstrip().endswith(";") and (value := _TO_SEMICOLON.match(text, start)):
        return start, max(end, value.end())
    begins_line = len(before) < _LONGEST_NAME and _AT_LINE_START.search(before)
    is_setting = name.startswith(_PASSWORDS) and sign[0] != "=" and begins_line
    return start, rest.end() if is_setting and (rest := _REST_OF_LINE.match(text, end)) else end
