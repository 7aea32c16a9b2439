"""Which edits change the fingerprint of a function or type. In a case, `«old¦new»` marks the edit."""

from __future__ import annotations

import importlib
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from moldau.worker.fingerprints.code_fingerprints import function_fingerprint, type_fingerprint

IMPORTS = """\
import collections, dataclasses, enum, functools, logging, math, operator, os, re, threading, time, uuid
import configparser, decimal, pathlib, msgspec, pydantic
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import *
"""
NEXT_FILE = "\n---\n"  # what follows is the module `edited_helpers`

NEW_LOGIC = {
    "operator": "f = lambda x: x «>¦>=» 1",
    "type of a literal": "f = lambda x: «1¦1.0»",
    "order of parameters": "def f(«a, b¦b, a»): return a - b",
    "default": "def f(x, *, y=«1¦2»): return x + y",
    "lambdas on a line": "f = [lambda x: 1, lambda x: 2][«0¦1»]",
    "nested lambdas": "g = lambda x: lambda y: 1; f = «g¦g(0)»",
    "constant": "N = «1¦2»\nf = lambda x: [y + N for y in x]",
    "shadowed constant": "n = [«1¦2»]\nf = lambda x: [n for n in n]",
    "dict": "R = {'a': [Decimal('«1¦2»')]}\nf = lambda x: R.get(x)",
    "dict filled at import": "R = {}\nfor k in 'ab': R[k] = «1¦2»\nf = lambda x: R[x]",
    "dict whose copy changes": "R = {'a': «1¦2»}\ndef f(x):\n r = dict(R)\n r[x] = 0\n return r",
    "order of rules": "R = {«'a': 1, 'b': 2¦'b': 2, 'a': 1»}\nf = lambda x: next(k for k in R if k in x)",
    "setting from a file": "def load(path): return {'c': '«a¦b»'}\nC = load(__file__)['c']\nf = lambda x: x == C",
    "method of an enum": "class E(enum.Enum):\n A = 1\n def g(self): return «1¦2»\nf = lambda x: E.A.g()",
    "stub-only annotation": "@dataclasses.dataclass\nclass C: n: 'int[str]'\nc = C(«1¦2»)\nf = lambda x: c.n",
    "date": "D = datetime(2020, 1, «1¦2», tzinfo=UTC)\nf = lambda x: x > D",
    "pattern": "f = re.compile('«a¦b»').match",
    "recursive helper": "def g(x): return f(x - «1¦2»)\ndef f(x): return x and g(x)",
    "cached helper": "@functools.cache\ndef g(x): return «1¦2»\nf = lambda x: g(x)",
    "helpers in a dict": "H = {'a': lambda: «1¦2»}\nf = lambda x: H[x]()",
    "decorator": "def d(g): return functools.wraps(g)(lambda x: g(x) + «1¦2»)\n@d\ndef f(x): return x",
    "other module": "import edited_helpers as h\nf = lambda x: h.g(x)\n---\nN = «1¦2»\ng = lambda x: N",
    "closure": "def above(n): return lambda x: x > n\nf = above(«1¦2»)",
    "partial": "f = functools.partial(round, ndigits=«1¦2»)",
    "builtin": "f = «min¦max»",
    "library function": "from math import «floor¦ceil» as g\nf = lambda x: g(x)",
    "getter": "f = operator.attrgetter('«a¦b»')",
    "method of a dict": "f = {'a': «1¦2»}.get",
    "enum": "class E(enum.Enum): A = 1; B = 2\nf = lambda x: x is E.«A¦B»",
    "callable": "class C:\n def __init__(self, n): self.__n = n\n def __call__(self, x): return self.__n\nf = C(«1¦2»)",
    "bound method": "class C:\n N = «1¦2»\n def g(self): return self.N\n def h(self, x): return self.g()\nf = C().h",
    "accumulator": "class A:\n def add(self, s, v): return s «+¦*» v\nclass B(A): pass\nf = B()",
    "setting": "class S(msgspec.Struct): n: int; at: float\ns = S(n=«1¦2», at=time.time())\nf = lambda x: s.n",
    "created record": "class R(msgspec.Struct): n: int = «1¦2»\nf = lambda x: R()",
    "argument's property": "class T(msgspec.Struct):\n @property\n def n(self): return «1¦2»\nf = lambda x: x.n",
    "no source": "f = eval('lambda x: x «+¦-» 1')",
    "registry": "R = []\ndef rule(g): R.append(g)\n@rule\ndef a(): return «1¦2»\nf = lambda x: R[0]()",
    "imported registry": "from edited_helpers import f, rule\n@rule('a')\ndef a(): return «1¦2»\n---\n"
    "R = {}\ndef rule(name):\n def add(g): R[name] = g\n return add\nf = lambda x: R[x]()",
    "registry object": "class R:\n def __init__(self): self.all = []\n def add(self, g): self.all.append(g)\n"
    "r = R()\nr.add(«1¦2»)\nf = lambda x: x in r.all",
    "class registry": "R = []\nclass B:\n def __init_subclass__(cls): R.append(cls.n)\nclass C(B): n = «1¦2»\n"
    "f = lambda x: x in R",
    "setup function": "def setup(n):\n global N\n N = n\ndef main(): setup(«1¦2»)\nmain()\nf = lambda x: N",
    "initial entries": "N = «1¦2»\nC = {'a': N}\nf = lambda x: C.setdefault(x, 0)",
    "config parser": "C = configparser.ConfigParser()\nC.read_dict({'a': {'n': «1¦2»}})\nf = lambda x: C.get('a', x)",
    "chain map": "C = collections.ChainMap({'a': «1¦2»})\nf = lambda x: C[x]",
    "data frame": "import polars\nC = polars.DataFrame({'a': [«1¦2»]})\nf = lambda x: C[x]",
    "type adapter": "f = pydantic.TypeAdapter(«int¦str»).validate_python",
    "decimal context": "f = decimal.Context(prec=«1¦2»).plus",
    "path": "P = pathlib.PurePath('/«a¦b»')\nf = lambda x: P.name",
    "compiled code": "C = compile('x > «1¦2»', '', 'eval')\nf = lambda x: eval(C)",
    "subclass": "class B: pass\nclass C(B): n = «1¦2»\nf = lambda x: [c.n for c in B.__subclasses__()]",
    "global by prefix": "max_a = «1¦2»\nf = lambda x: globals()[f'max_{x}']",
    "function by name": "def a(): return «1¦2»\nf = lambda x: globals().get(x)()",
    "function attribute": "def f(x): return f.n\nf.n = «1¦2»",
    "keywords": "def g(«a, b¦b, a»): return «a - b¦b - a»\nf = lambda x: g(a=x, b=1)",
    "condition with an effect": "def f(x):\n «¦if x.pop(): print(x)»\n return x",
    "rule that reads the clock": "R = []\nR.append(lambda: time.time() + «1¦2»)\nf = lambda x: R[x]()",
    "entries from a file": "def load(path): return {'a': «1¦2»}\nR = {}\nR.update(load(__file__))\nf = lambda x: R[x]",
    "field name": "class T(msgspec.Struct): «a¦b»: int",
    "encoded name": "class T(msgspec.Struct«¦, rename='camel'»): a_b: int",
    "tag": "class T(msgspec.Struct, tag='«a¦b»'): pass",
    "nested type": "class I(NamedTuple): a: «int¦float»\nclass T(TypedDict): i: list[I]",
    "recursive type": "class T(msgspec.Struct): a: 'T | None'«¦ = None»",
    "unresolved type": "class T(msgspec.Struct): a: 'Unknown'; b: «int¦str»",
    "factory": "@dataclasses.dataclass\nclass T: a: int = dataclasses.field(default_factory=lambda: «1¦2»)",
    "constraint": "T = Annotated[int, msgspec.Meta(gt=«0¦1»)]",
    "enum value": "class T(enum.StrEnum): A = '«a¦b»'",
    "hook": "@dataclasses.dataclass\nclass T:\n a: int\n def __post_init__(self): self.a *= «1¦2»",
    "alias": "class T(pydantic.BaseModel): a: int = pydantic.Field(alias='«b¦c»')",
    "model's constraint": "class T(pydantic.BaseModel): a: str = pydantic.Field(pattern='«b¦c»')",
    "validator": "class T(pydantic.BaseModel):\n a: int\n @pydantic.field_validator('a')\n def v(cls, a): return «1¦2»",
    "model's hook": "class T(pydantic.BaseModel):\n def model_post_init(self, _): assert «1¦2»",
}

SAME_LOGIC = {
    "layout": "«¦\n\n# note\n»def f(x«¦: int»)«¦ -> int»:\n «¦'Text.'; »y«¦: int» = «x¦(x)»\n return y",
    "names": "def «g¦h»(«a¦b»): return [«i¦j» for «i¦j» in «a¦b» if («k¦m» := 1)] or «g¦h»(«k¦m»)\nf = «g¦h»",
    "lambda or def": "«f = lambda x:¦def f(x): return» x + 1",
    "neighbour on the line": "g, f = lambda x: «1¦200», lambda x: x",
    "extracted constant": "N = 5\nf = lambda x: x > «5¦N»",
    "logging": "log = logging.getLogger(__name__)\ndef f(x):\n «¦log.info('%s', x); print(x); »return x",
    "conditional logging": "def f(x):\n «¦if len(x) > 1: logging.warning(x)»\n return x",
    "list of another step": "C = []\ndef build(): return C.append\nf = lambda x: x in C\n«¦build()(1)»",
    "filled by a thread": "C = []\ndef load(): C.append(«1¦2»)\nload()\nclass W(threading.Thread):\n"
    " def run(self): load()\nf = lambda x: x in C",
    "filled by a wrapper": "C = []\ndef d(g):\n def w(): C.append(1)\n return w\n@d\ndef g(): pass\n"
    "f = lambda x: x in C\n«¦g()»",
    "id added at import": "C = []\ndef add(x): C.append(x)\nadd(uuid.uuid4())\nf = lambda x: x in C",
    "id from another file": "from edited_helpers import f, setup\nsetup(uuid.uuid4())\n---\n"
    "def setup(n):\n global N\n N = n\nf = lambda x: N",
    "filled from a set": "C = []\ndef add(x): C.append(x)\nfor n in set([«0, 8¦8, 0»]): add(n)\nf = lambda x: x in C",
    "counter of a function": "def f(x): f.n += 1\nf.n = 0\n«¦f(1)»",
    "counter of a rule": "class C: n = 0\nR = [C()]\ndef f(x):\n for r in R: r.n += 1\n«¦f(1)»",
    "cache in a chain map": "C = collections.ChainMap()\ndef f(x): C[x] = 1\n«¦f(1)»",
    "decimal flags": "f = decimal.Context(prec=1).plus\n«¦f(123)»",
    "located path": "P = [pathlib.Path(__file__)]\nf = lambda x: P",
    "path added at import": "P = []\ndef add(p): P.append(p)\nadd(__file__)\nf = lambda x: P",
    "cache": "C = {}\ndef f(x): C[x] = 1\n«¦f(1)»",
    "cache of a helper": "C = {}\ndef g(c, x): c[x] = 1\nf = lambda x: g(C, x)\n«¦f(1)»",
    "cache in a default": "def f(x, c={}): c[x] = 1\n«¦f(1)»",
    "cache in a partial": "f = functools.partial(lambda c, x: c.add(x), set())\n«¦f(1)»",
    "cache in a class": "class C: seen = []\nf = lambda x: C.seen.append(x)\n«¦f(1)»",
    "imported cache": "from edited_helpers import C, g\nf = lambda x: C[x]\nsteps = [g]\n«¦g()»"
    "\n---\nC = []\ndef g(): C.append(1)",
    "nested lists": "C = {1: []}\ndef f(x):\n c = C[x]\n c.append(x)\n«¦f(1)»",
    "defaultdict": "R = collections.defaultdict(int, a=1)\nf = lambda x: R[x]\n«¦f('b')»",
    "list in a closure": "def g():\n seen = []\n return lambda x: seen.append(x)\nf = g()\n«¦f(1)»",
    "method of a list": "f = [].append\n«¦f(1)»",
    "counter": "n = 0\ndef f(x):\n global n\n n += 1\n«¦f(1)»",
    "counter in a dict": "S = {'n': 0}\ndef f(x): S['n'] += 1\n«¦f(1)»",
    "counter in an object": "class C:\n n = 0\n def __call__(self, x): self.n += 1\nf = C()\n«¦f(1)»",
    "lazy attribute": "class C:\n def g(self, x): self.client = x\nf = C().g\n«¦f(1)»",
    "lazy client": "class P:\n __class__ = property(lambda self: «1¦2» / 0)\np = P()\nf = lambda x: p.get(x)",
    "client": "client = threading.Semaphore(«1¦2»)\nf = lambda x: client.acquire()",
    "start time": "def g(): return time.time_ns()\nS = g()\nE = S + 5\nf = lambda x: x > E",
    "start time in a closure": "def g(s): return lambda x: x > s\nf = g(time.monotonic_ns())",
    "start time in a partial": "f = functools.partial(max, datetime.now(UTC))",
    "id in an object": "class C:\n def __init__(self): self.i = uuid.uuid4()\n def g(self): return self.i\nf = C().g",
    "directory": "D = os.path.dirname(__file__)\nf = lambda x: (D, __file__)",
    "other setting": "S = {'n': 1, 'host': '«a¦b»'}\nf = lambda x: x > S['n']",
    "other method": "class «C¦D»:\n def g(self, x): return x\n def h(self): return «1¦2»\nf = «C¦D»().g",
    "class name": "class «A¦B»(msgspec.Struct):\n '«a¦b»'\n a: '«A¦B» | None'\n def g(self): return «1¦2»\nT = «A¦B»",
    "kind of class": "«@dataclasses.dataclass\nclass T¦class T(msgspec.Struct, frozen=True)»: a: int = 1",
    "spelling": "T = «Optional[List[int]]¦None | list[NewType('Id', int)]»",
    "description": "class T(pydantic.BaseModel): a: int«¦ = pydantic.Field(description='a')»",
    "generated default": "class T(msgspec.Struct): run: str = uuid.uuid4().hex",
}

SAMPLE = """
WORDS = {"a", "b", "c", "é"}
ORDER, PATTERN = list(WORDS), re.compile("|".join(WORDS))
SIZES = {word: len(word) for word in WORDS}
VALUES = (1.5, b"x", date(2020, 1, 2), timedelta(days=1), Decimal("1.0"), datetime(2020, 1, 2, tzinfo=UTC))
GETTERS = [operator.itemgetter(1), operator.methodcaller("a", b=1), operator.add, str.lower, datetime.fromisoformat]
class Color(enum.Enum):
    RED = "red"
class Pair(NamedTuple):
    left: Literal["a", "b"] = "a"
class Extra(TypedDict, total=False):
    values: Sequence[Any]
class Model(pydantic.BaseModel, populate_by_name=True):
    size: int = pydantic.Field(1, gt=0, alias="Size")
@dataclasses.dataclass(frozen=True, order=True)
class Limit:
    cents: int = 5
    def allows(self, cents): return cents < self.cents
class T(msgspec.Struct, rename="camel", tag="order"):
    unit_cents: Annotated[int, msgspec.Meta(ge=0)]
    parts: tuple[Color, Pair, Extra, Model, Optional[Limit], uuid.UUID]
    tags: list[str] = []
    def __post_init__(self): self.tags.sort()
LIMIT, STEPS = Limit(), [lambda x: 1, lambda x: lambda: x, functools.partial(round, ndigits=2)]
async def f(order, /, *rest, width=8, **options):
    def inner(x=-1): yield from x[1:, ...]
    try:
        async with order as held:
            await held
    except (KeyError, ValueError) as error:
        raise RuntimeError(f"a{{" "b" f"{error!r:>{width}} {width=}{order:{width}.{width}f}") from None
    match order:
        case T(unit_cents=1 | 2) | {"a": None}: return math.floor(os.path.getsize(__name__))
        case [first, *others] if LIMIT.allows(first): return {x: y for x, y in others if not x}
    return WORDS, ORDER, PATTERN, SIZES, VALUES, GETTERS, STEPS, Color.RED, getattr(order, "a"), inner
"""
# Programs have stored such values. If these change, every program stops at its next upgrade.
GOLDEN = [
    "4d5feaec733599c55aa3251fdf1876c62b82d6b1d9be14a7965d31575a6a7b78",
    "6388790c5401eafbb8580aaa214eea837aebd40a1c33f03a1c595c479008be4f",
]

Load = Callable[..., Any]


@pytest.fixture
def load(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Iterator[Load]:
    def forget() -> None:
        for name in ("edited_program", "edited_helpers"):
            with suppress(KeyError):
                del sys.modules[name]

    def load(source: str, directory_name: str = "program") -> Any:
        forget()
        directory = tmp_path_factory.mktemp(directory_name)
        program, _, helpers = source.partition(NEXT_FILE)
        (directory / "edited_program.py").write_text(IMPORTS + program, encoding="utf-8")
        (directory / "edited_helpers.py").write_text(helpers)
        monkeypatch.setattr(sys, "path", [str(directory), *sys.path])
        return importlib.import_module("edited_program")

    yield load
    forget()


def is_changed(load: Load, case: str) -> bool:
    fingerprints = set()
    for version in (r"\1", r"\2"):
        names = vars(load(re.sub(r"(?s)«(.*?)¦(.*?)»", version, case)))
        annotation = names.get("T")
        fingerprints.add(
            function_fingerprint(names["f"], [annotation]) if "f" in names else type_fingerprint(annotation)
        )
    return len(fingerprints) == 2


@pytest.mark.essential
@pytest.mark.parametrize("case", NEW_LOGIC)
def test_new_logic_changes_the_fingerprint(load: Load, case: str) -> None:
    assert is_changed(load, NEW_LOGIC[case])


@pytest.mark.essential
@pytest.mark.parametrize("case", SAME_LOGIC)
def test_the_same_logic_keeps_the_fingerprint(load: Load, case: str) -> None:
    assert not is_changed(load, SAME_LOGIC[case])


def test_running_code_does_not_get_the_fingerprint_of_a_file_that_was_saved_later(load: Load) -> None:
    running = load("f = lambda x: x > 1")
    Path(running.__file__).write_text(IMPORTS + "f = lambda x: x > 20")
    assert function_fingerprint(running.f) != function_fingerprint(load("f = lambda x: x > 20").f)


@pytest.mark.parametrize("directory", ["checkout", "site-packages"])
def test_stored_fingerprints_stay_valid(load: Load, directory: str) -> None:
    sample = load(SAMPLE, directory)
    assert [function_fingerprint(sample.f), type_fingerprint(sample.T)] == GOLDEN


@pytest.mark.slow
def test_a_script_has_the_fingerprints_of_a_module(tmp_path: Path) -> None:
    ending = """
import sys
from moldau.worker.fingerprints.code_fingerprints import function_fingerprint, type_fingerprint
print(function_fingerprint(f), type_fingerprint(T), "polars" in sys.modules)
"""
    script = tmp_path / "script.py"
    script.write_text(IMPORTS + SAMPLE + ending, encoding="utf-8")
    environment = {**os.environ, "PYTHONHASHSEED": "2"}
    output = subprocess.check_output([sys.executable, "-OO", script], env=environment, text=True)
    assert output.split() == [*GOLDEN, "False"]
