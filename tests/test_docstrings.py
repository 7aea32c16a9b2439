"""The public API has docstrings in Google style that match its signatures, and their examples run."""

import doctest
import functools
import importlib
import inspect
import re
import sys

import pytest

from tests.support.public_surface import exported

PACKAGES = ("moldau.streams", "moldau.eventstore", "moldau.connect", "moldau.testing")
MODULES = (
    *PACKAGES,
    "moldau.eventstore.testing",
    "moldau.connect.converters",
    "moldau.connect.testing",
    "moldau.connect.transforms",
)
# Return annotations lead to the other classes, but these are imported only for type checkers, or only by pytest.
UNANNOTATED = {
    "moldau.streams.runtime.queries.table_views": ["TableView"],
    "moldau.testing.clients": ["ProducerFactory", "ConsumerFactory", "AdminFactory"],
    "moldau.testing.plugin": [
        f"moldau_{name}" for name in ("config", "broker", "topic", "faults", "producer", "consumer", "admin")
    ],
}
INTERNAL = "For internal use."  # what such a member returns is not public
NOT_CONSTRUCTED = "Do not create it directly"  # the arguments of such a class are not public


def members(cls):
    """Yield the name, function and docstring of each public method and property that our packages define."""
    for name in dir(cls):
        owners = [base for base in cls.__mro__ if name in vars(base)]
        if (name.startswith("_") and name != "__call__") or not owners or not owners[0].__module__.startswith(PACKAGES):
            continue
        member = vars(owners[0])[name]
        if isinstance(member, property | functools.cached_property):
            function = member.fget if isinstance(member, property) else member.func
        else:
            function = member.__func__ if isinstance(member, classmethod) else member
        if inspect.isfunction(function):
            docstrings = (inspect.getdoc(vars(base)[name]) for base in owners)  # an override inherits the docstring
            yield f"{owners[0].__name__}.{name}", member, function, next(filter(None, docstrings), "")


def returned_classes(function):
    namespace = vars(sys.modules[function.__module__])
    values = (namespace.get(name) for name in re.findall(r"\w+", str(function.__annotations__.get("return"))))
    return [value for value in values if inspect.isclass(value) and value.__module__.startswith(PACKAGES)]


def sections(docstring):
    return dict(re.findall(r"^(\w+):\n((?:(?: {4}.*)?(?:\n|$))+)", docstring, re.MULTILINE))


def explained(docstring, section):
    return set(re.findall(r"^ {4}\*{0,2}(\w+): \S", sections(docstring).get(section, ""), re.MULTILINE))


def summary_problems(docstring):
    if not docstring:
        return ["has no docstring"]
    problems = [] if re.match(r"[A-Z].*\.(\n\n|$)", docstring) else ["does not start with a sentence on its own line"]
    unknown = sections(docstring).keys() - {"Args", "Attributes", "Returns", "Yields", "Raises", "Example"}
    return problems + [f"has the unknown section {name}" for name in sorted(unknown)]


def parameter_problems(parameters, names):
    return [
        *(f"does not explain {name}" for name in sorted(parameters - names)),
        *(f"explains {name}, which does not exist" for name in sorted(names - parameters)),
    ]


def function_problems(function, docstring, *, needs_result=True):
    signature = inspect.signature(function)
    problems = summary_problems(docstring)
    problems += parameter_problems(signature.parameters.keys() - {"self", "cls"}, explained(docstring, "Args"))
    has_result = docstring.startswith("Return") or sections(docstring).keys() & {"Returns", "Yields"}
    if needs_result and signature.return_annotation not in (None, "None") and not has_result:
        problems.append("does not explain its result")
    return problems


def class_problems(cls):
    docstring = inspect.cleandoc(vars(cls).get("__doc__") or "")
    problems = summary_problems(docstring)
    if docstring.startswith(f"{cls.__name__}("):  # generated for a dataclass or a named tuple
        problems = ["has no docstring"]
    try:
        parameters = set(inspect.signature(cls).parameters) - {"args", "kwargs"}
    except ValueError:  # an exception without a constructor of its own
        parameters = set()
    attributes = explained(docstring, "Attributes")
    if NOT_CONSTRUCTED not in docstring:
        problems += parameter_problems(parameters, explained(docstring, "Args") | (attributes & parameters))
    for name in sorted(attributes - parameters - set(dir(cls))):
        ours = (inspect.getsource(base) for base in cls.__mro__ if base.__module__.startswith("moldau"))
        if not any(re.search(rf"self\.{name}\b|^ {{4}}{name}: ", source, re.MULTILINE) for source in ours):
            problems.append(f"explains {name}, which does not exist")
    return problems


@functools.cache
def public_api():
    """The docstring and the problems of each public object, by its package and name."""
    names = {module: exported(importlib.import_module(module)) for module in MODULES} | UNANNOTATED
    pending = [getattr(importlib.import_module(module), name) for module in names for name in names[module]]
    seen, api = set(), {}
    while pending:
        value = pending.pop()
        module = getattr(value, "__module__", "")
        if not module.startswith("moldau") or value in seen:  # a type alias belongs to the standard library
            continue
        seen.add(value)
        package, docstring = ".".join(module.split(".")[:2]), inspect.cleandoc(value.__doc__ or "")
        if module == "moldau.testing.plugin":  # pytest passes the arguments of a fixture
            api[package, value.__name__] = docstring, summary_problems(docstring)
        elif inspect.isclass(value):
            api[package, value.__name__] = docstring, class_problems(value)
            for name, member, function, docstring in members(value):
                is_method = not isinstance(member, property | functools.cached_property)
                api[package, name] = docstring, function_problems(function, docstring, needs_result=is_method)
                pending += [] if INTERNAL in docstring else returned_classes(function)
        else:
            api[package, value.__name__] = docstring, function_problems(value, docstring)
            pending += returned_classes(value)
    return api


def run_example(name, docstring, namespace):
    """Return the report of a docstring's failed examples. Their definitions are added to `namespace`."""
    example = doctest.DocTestParser().get_doctest(docstring, namespace, name, None, None)
    report = []
    doctest.DocTestRunner(verbose=False).run(example, out=report.append, clear_globs=False)
    namespace.update(example.globs)
    return "".join(report)


@pytest.mark.parametrize("package", [*PACKAGES, "moldau.client"])
def test_public_objects_explain_their_arguments_and_results(package):
    objects = {name: problems for (home, name), (_, problems) in public_api().items() if home == package}
    assert objects
    problems = [f"{name} {problem}" for name in sorted(objects) for problem in objects[name]]
    assert not problems, "\n".join(problems)


def test_returned_objects_count_as_public():
    names = {name for _, name in public_api()}
    assert {"TextMethods.split", "Then.otherwise", "DriverRecord.json", "Parked.key", "moldau_topic"} <= names


@pytest.mark.parametrize("package", PACKAGES)
def test_examples_give_the_output_that_they_show(package):
    shared = {"__name__": __name__}
    for module in (importlib.import_module(name) for name in MODULES if name.startswith(package)):
        shared |= {name: getattr(module, name) for name in exported(module)}
    reports = [run_example(package, sys.modules[package].__doc__, shared)]
    examples = {name: text for (home, name), (text, _) in public_api().items() if home == package and ">>>" in text}
    reports += [run_example(name, text, dict(shared)) for name, text in sorted(examples.items())]
    assert examples
    assert not any(reports), "".join(reports)


@pytest.mark.parametrize(
    ("docstring", "problem"),
    [
        ("", "has no docstring"),
        ("Return the size.", "does not explain topic"),
        ("Return the size.\n\nArgs:\n    topic: Its name.\n    key: A key.", "explains key, which does not exist"),
        ("Measure a topic.\n\nArgs:\n    topic: Its name.", "does not explain its result"),
        ("`topic`: its name", "does not start with a sentence on its own line"),
        ("Return the size.\n\nParameters:\n    topic: Its name.", "has the unknown section Parameters"),
    ],
)
def test_the_check_reports_an_incomplete_docstring(docstring, problem):
    def size(topic: str) -> int: ...

    assert problem in function_problems(size, docstring)


def test_the_check_reports_a_wrong_example():
    assert "Expected:\n    3" in run_example("sum", ">>> 1 + 1\n3", {})
