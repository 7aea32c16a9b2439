"""Holds grok's built-in named patterns.

Their names and fields are the same as in Logstash without its ECS mode. Patterns for specific products, such as
HAProxy, are not included.
"""

from __future__ import annotations

from collections.abc import Mapping

_OCTET = r"(?:25[0-5]|2[0-4][0-9]|[01]?[0-9]{1,2})"
_HEX = "[0-9A-Fa-f]"
_GROUP = f"{_HEX}{{1,4}}"
_GROUPS = f"{_GROUP}(?::{_GROUP}){{0,6}}"
_LEVELS = "trace debug info information notice warn warning err error severe crit critical alert fatal emerg emergency"
_MONTHS = "January February March April May June July August September October November December"
_DAYS = "Monday Tuesday Wednesday Thursday Friday Saturday Sunday"


def _names(names: str) -> str:
    """Return a pattern that matches each of the names in full or by its first three letters, ignoring case."""
    return rf"\b(?i:{'|'.join(f'{name[:3]}(?:{name[3:]})?' for name in names.split())})\b"


def _quoted(quote: str) -> str:
    return rf"{quote}[^{quote}\\]*+(?:\\.[^{quote}\\]*+)*{quote}"


LIBRARY: Mapping[str, str] = {
    # Text
    "WORD": r"\b\w++",
    "NOTSPACE": r"\S+",
    "SPACE": r"\s*",
    "DATA": r".*?",
    "GREEDYDATA": r".*",
    "QUOTEDSTRING": rf"(?<!\\)(?:{'|'.join(map(_quoted, ('`', chr(34), chr(39))))})",
    "QS": "%{QUOTEDSTRING}",
    "UUID": f"{_HEX}{{8}}(?:-{_HEX}{{4}}){{3}}-{_HEX}{{12}}",
    "LOGLEVEL": f"(?i:{'|'.join(sorted(_LEVELS.split(), key=len, reverse=True))})",
    "USERNAME": r"[\w.-]+",
    "USER": "%{USERNAME}",
    "EMAILLOCALPART": r"[\w.!#$%&'*+/=?^`{|}~-]{1,64}",
    "EMAILADDRESS": "%{EMAILLOCALPART}@%{HOSTNAME}",
    # Numbers
    "INT": r"[+-]?[0-9]+",
    "POSINT": r"\b[1-9][0-9]*+\b",
    "NONNEGINT": r"\b[0-9]++\b",
    "BASE10NUM": r"(?<![0-9.+-])[+-]?(?:[0-9]++(?:\.[0-9]++)?|\.[0-9]++)",
    "NUMBER": "%{BASE10NUM}",
    "BASE16NUM": f"(?<!{_HEX})[+-]?(?:0[xX])?{_HEX}+",
    "BASE16FLOAT": rf"%{{BASE16NUM}}(?:\.{_HEX}*)?",
    # Networks
    "IPV4": rf"(?<![0-9]){_OCTET}(?:\.{_OCTET}){{3}}(?![0-9])",
    "IPV6": (
        rf"(?<!{_HEX})(?:(?:{_GROUP}:){{6}}(?:%{{IPV4}}|{_GROUP}:{_GROUP})"
        rf"|(?:{_GROUPS})?::(?:(?:{_GROUP}:){{0,5}}%{{IPV4}}|{_GROUPS})?)(?!{_HEX})(?:%[\w.-]{{1,32}})?"
    ),
    "IP": "%{IPV4}|%{IPV6}",
    "HOSTNAME": r"\b[0-9A-Za-z][0-9A-Za-z_-]{0,62}(?:\.[0-9A-Za-z][0-9A-Za-z_-]{0,62}){0,126}(?:\.|\b)",
    "IPORHOST": "%{IP}|%{HOSTNAME}",
    "HOSTPORT": "%{IPORHOST}:%{POSINT}",
    "COMMONMAC": f"{_HEX}{{2}}(?::{_HEX}{{2}}){{5}}",
    "WINDOWSMAC": f"{_HEX}{{2}}(?:-{_HEX}{{2}}){{5}}",
    "CISCOMAC": rf"{_HEX}{{4}}(?:\.{_HEX}{{4}}){{2}}",
    "MAC": "%{COMMONMAC}|%{WINDOWSMAC}|%{CISCOMAC}",
    # Paths and URIs
    "UNIXPATH": r"/[\w/%!$@:.,+~-]*",
    "WINPATH": r"(?:[A-Za-z]:|\\)\\[^?*]*",
    "PATH": "%{UNIXPATH}|%{WINPATH}",
    "TTY": r"/dev/(?:pts/|tty[A-Za-z]*)[0-9]+",
    "URIPROTO": r"[A-Za-z][A-Za-z0-9+.-]{1,31}",
    "URIHOST": r"(?:%{IPORHOST}|\[%{IPV6}\])(?::%{POSINT})?",
    "URIPATH": r"/[\w/$.+!*'(){},~:;=@#%&-]*",
    "URIQUERY": r"[\w/$.+!*'|(){},~:;=@#%&?<>\[\]-]*",
    "URIPARAM": r"\?%{URIQUERY}",
    "URIPATHPARAM": "%{URIPATH}%{URIPARAM}?",
    "URI": r"%{URIPROTO}://(?:[^\s/@]{1,256}+@)?%{URIHOST}?%{URIPATHPARAM}?",
    # Times
    "YEAR": "[0-9]{4}|[0-9]{2}",
    "MONTH": _names(_MONTHS),
    "MONTHNUM": "1[0-2]|0?[1-9]",
    "MONTHNUM2": "1[0-2]|0[1-9]",
    "MONTHDAY": "3[01]|[12][0-9]|0?[1-9]",
    "DAY": _names(_DAYS),
    "HOUR": "2[0-3]|[01]?[0-9]",
    "MINUTE": "[0-5][0-9]",
    "SECOND": "(?:60|[0-5]?[0-9])(?:[:.,][0-9]{1,12})?",
    "TIME": "(?<![0-9])%{HOUR}:%{MINUTE}(?::%{SECOND})?(?![0-9])",
    "TZ": "[A-Z]{3,4}",
    "ISO8601_TIMEZONE": "Z|[+-]%{HOUR}(?::?%{MINUTE})?",
    "ISO8601_SECOND": "%{SECOND}",
    "TIMESTAMP_ISO8601": "%{YEAR}-%{MONTHNUM}-%{MONTHDAY}[T ]%{HOUR}:?%{MINUTE}(?::?%{SECOND})?%{ISO8601_TIMEZONE}?",
    "DATE_US": "%{MONTHNUM}[/-]%{MONTHDAY}[/-]%{YEAR}",
    "DATE_EU": "%{MONTHDAY}[./-]%{MONTHNUM}[./-]%{YEAR}",
    "DATE": "%{DATE_US}|%{DATE_EU}",
    "DATESTAMP": "%{DATE}[ -]%{TIME}",
    "DATESTAMP_RFC822": "%{DAY} %{MONTH} %{MONTHDAY} %{YEAR} %{TIME} %{TZ}",
    "DATESTAMP_RFC2822": "%{DAY}, %{MONTHDAY} %{MONTH} %{YEAR} %{TIME} %{ISO8601_TIMEZONE}",
    "DATESTAMP_OTHER": "%{DAY} %{MONTH} %{MONTHDAY} %{TIME} %{TZ} %{YEAR}",
    "DATESTAMP_EVENTLOG": "%{YEAR}%{MONTHNUM2}%{MONTHDAY}%{HOUR}%{MINUTE}%{SECOND}",
    "HTTPDATE": "%{MONTHDAY}/%{MONTH}/%{YEAR}:%{TIME} [+-][0-9]{4}",
    "HTTPDERROR_DATE": "%{DAY} %{MONTH} %{MONTHDAY} %{TIME} %{YEAR}",
    "SYSLOGTIMESTAMP": "%{MONTH} {1,2}%{MONTHDAY} %{TIME}",
    # Syslog
    "PROG": r"[^\s\[\]]+",
    "SYSLOGPROG": r"%{PROG:program}(?:\[%{POSINT:pid}\])?",
    "SYSLOGHOST": "%{IPORHOST}",
    "SYSLOGFACILITY": "<%{NONNEGINT:facility}.%{NONNEGINT:priority}>",
    "SYSLOGBASE": "%{SYSLOGTIMESTAMP:timestamp} (?:%{SYSLOGFACILITY} )?%{SYSLOGHOST:logsource} %{SYSLOGPROG}:",
    "SYSLOGLINE": (
        "(?:%{SYSLOGTIMESTAMP:timestamp}|%{TIMESTAMP_ISO8601:timestamp}) %{SYSLOGHOST:logsource} "
        "(?:%{SYSLOGPROG}: )?%{GREEDYDATA:message}"
    ),
    # Web servers
    "HTTPDUSER": "%{EMAILADDRESS}|%{USER}",
    "COMMONAPACHELOG": (
        r"%{IPORHOST:clientip} %{HTTPDUSER:ident} %{HTTPDUSER:auth} \[%{HTTPDATE:timestamp}\] "
        r'"(?:%{WORD:verb} %{NOTSPACE:request}(?: HTTP/%{NUMBER:httpversion})?|%{DATA:rawrequest})" '
        "(?:%{NUMBER:response}|-) (?:%{NUMBER:bytes}|-)"
    ),
    "COMBINEDAPACHELOG": "%{COMMONAPACHELOG} %{QS:referrer} %{QS:agent}",
    "HTTPD_COMMONLOG": "%{COMMONAPACHELOG}",
    "HTTPD_COMBINEDLOG": "%{COMBINEDAPACHELOG}",
    # Java
    "JAVACLASS": r"[A-Za-z_$][\w$]*+(?:\.[A-Za-z_$][\w$]*+)*",
    "JAVAFILE": r"[\w$. -]+",
    "JAVAMETHOD": r"<(?:cl)?init>|[A-Za-z_$][\w$]*+",
    "JAVATHREAD": r"[\w.:-]+",
    "JAVALOGMESSAGE": ".*",
    "JAVASTACKTRACEPART": r"at %{JAVACLASS:class}\.%{JAVAMETHOD:method}\(%{JAVAFILE:file}(?::%{INT:line})?\)",
}
