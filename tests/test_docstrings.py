"""The public API has docstrings in Google style that match its signatures, and their examples run."""

import doctest
import functools
import importlib
import inspect
import re
import sys

import pytest

from tests.support.public_objects import (
    MODULES,
    NOT_CONSTRUCTED,
    PACKAGES,
    exported,
    is_fixture,
    members,
    public_objects,
)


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
    api = {}
    for value in public_objects():
        package = ".".join(value.__module__.split(".")[:2])
        docstring = inspect.cleandoc(value.__doc__ or "")
        if is_fixture(value):
            api[package, value.__name__] = docstring, summary_problems(docstring)
        elif inspect.isclass(value):
            api[package, value.__name__] = docstring, class_problems(value)
            for name, member, function, docstring in members(value):
                is_method = not isinstance(member, property | functools.cached_property)
                api[package, name] = docstring, function_problems(function, docstring, needs_result=is_method)
        else:
            api[package, value.__name__] = docstring, function_problems(value, docstring)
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
