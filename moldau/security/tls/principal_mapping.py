"""Maps a client certificate's subject to a principal: `ssl.principal.mapping.rules` (KIP-371). Pure.

Rules are `DEFAULT` (the distinguished name as it is) or `RULE:pattern/replacement/[LU]`, separated by commas; the
first whose pattern matches the whole name applies. Patterns and replacements use Java's syntax; what Python would
interpret differently is translated, or rejected when the rules are parsed.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Callable
from typing import NamedTuple

from moldau.security.tenants.tenant import tenant_name_problem

DEFAULT = "DEFAULT"
_RULE = r"(DEFAULT)|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?).*?|(.*?)"
_SPLITTER = re.compile(rf"\s*({_RULE})\s*(?:,\s*|$)", re.ASCII)
_PARSER = re.compile(_RULE, re.ASCII)
_REFERENCE = re.compile(r"\$([0-9]+)")
_CASES: dict[str, Callable[[str], str]] = {"L": str.lower, "U": str.upper, "": str}
# Java syntax that Python interprets differently or not at all.
_JAVAS_OWN = re.compile(r"\\[pPhHRXkGQEzvVNcuxe0]|\[[^\]]*(?:\[|&&)")


class NoRuleMatches(Exception):
    """No rule matches a distinguished name."""


class PrincipalMappingRule(NamedTuple):
    """`pattern` None: the name as it is."""

    pattern: re.Pattern[str] | None
    replacement: str
    case: str

    def apply(self, name: str) -> str | None:
        """The mapped name; None if the rule does not match. Raises NoRuleMatches for an invalid replacement."""
        if self.pattern is None:
            return name
        if self.pattern.fullmatch(name) is None:
            return None
        template = _literal_where_no_group(self.replacement, self.pattern.groups)
        # As in Java every match is replaced, also an empty one after the last character.
        return _CASES[self.case](self.pattern.sub(lambda found: _expanded(template, found), name))


class SslPrincipalMapper:
    """The parsed value of `ssl.principal.mapping.rules`. Raises ValueError for an invalid rule."""

    def __init__(self, text: str) -> None:
        self._rules: list[PrincipalMappingRule] = []
        for found in _SPLITTER.finditer(text.strip()):
            rule = _rule(found.group(1))
            if rule is not None:
                self._rules.append(rule)

    def user(self, distinguished_name: str) -> str:
        """The user name for a subject in RFC 2253 form. Raises NoRuleMatches."""
        for rule in self._rules:
            name = rule.apply(distinguished_name)
            if name is not None:
                return name
        raise NoRuleMatches(f"no rule of ssl.principal.mapping.rules matches {distinguished_name}")

    def tenant(self, distinguished_name: str) -> str:
        """Apply the rules as tenant rules; empty if none matches. Raises NoRuleMatches for an invalid result."""
        for rule in self._rules:
            name = rule.apply(distinguished_name)
            if name is not None:
                if problem := tenant_name_problem(name):
                    raise NoRuleMatches(f"moldau.ssl.tenant.mapping.rules: {problem}")
                return name
        return ""


def _rule(text: str) -> PrincipalMappingRule | None:
    """Parse one rule; None for an empty one."""
    found = _PARSER.match(text)
    if found is None or found.end() != len(text):
        raise ValueError(f"Invalid rule: {text}")
    if found.group(1) is not None:
        return PrincipalMappingRule(None, "", "")
    if found.group(2) is None:
        return None
    pattern = found.group(2)
    foreign = _JAVAS_OWN.search(pattern)
    if foreign is not None:
        raise ValueError(f"Invalid rule: {text}: {foreign.group()} is not supported in patterns")
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("error")
            compiled = re.compile(re.sub(r"\(\?<(?=[A-Za-z])", "(?P<", pattern), re.ASCII)
    except (re.error, Warning) as error:
        raise ValueError(f"Invalid rule: {text}: {error}") from None
    return PrincipalMappingRule(compiled, found.group(3), found.group(4))


def _literal_where_no_group(template: str, groups: int) -> str:
    """The replacement with `$7` made literal where there are fewer groups.

    Kafka looks for references in the text as it was while it changes it, so that a second literal one lands a place
    too early: names must come out as they do there.
    """
    if not groups:
        return template
    made = template
    for found in _REFERENCE.finditer(template):
        digits = found.group(1)
        if digits.startswith("0"):
            continue
        index = int(digits)
        while index > groups and index >= 10:
            index //= 10
        if index > groups:
            made = f"{made[: found.start()]}\\{made[found.start() :]}"
    return made


def _expanded(template: str, found: re.Match[str]) -> str:
    """The replacement of one match, by the rules of Java's `Matcher.appendReplacement`."""
    made: list[str] = []
    at = 0
    while at < len(template):
        char = template[at]
        at += 1
        if char == "\\":
            if at == len(template):
                raise NoRuleMatches("a rule's replacement ends in a backslash")
            made.append(template[at])
            at += 1
        elif char == "$":
            group, at = _group(template, at, found)
            made.append(group)
        else:
            made.append(char)
    return "".join(made)


def _group(template: str, at: int, found: re.Match[str]) -> tuple[str, int]:
    """The value of the group reference after a `$`, and the position after it."""
    try:
        if template[at : at + 1] == "{":
            end = template.index("}", at)
            return found.group(template[at + 1 : end]) or "", end + 1
        number = int(template[at : at + 1])
        at += 1
        while template[at : at + 1].isdecimal() and number * 10 + int(template[at]) <= found.re.groups:
            number = number * 10 + int(template[at])
            at += 1
        return found.group(number) or "", at
    except (ValueError, IndexError):
        raise NoRuleMatches("a rule's replacement names a group that its pattern does not have") from None
