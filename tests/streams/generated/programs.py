"""Random programs, and random edits of them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property
from random import Random
from typing import Any, NamedTuple

from tests.streams.generated.operators import (
    OPERATORS,
    STREAM_TOPICS,
    TABLE_TOPICS,
    Relation,
    Unfit,
    reading_extra,
    require,
)

MAX_STEPS = 6
_HEADER = """\
from moldau.streams import *
from tests.streams.generated.definitions import *

app = App("generated")
"""


class Step(NamedTuple):
    variable: str
    name: str
    operator: str
    inputs: tuple[str, ...]
    options: dict[str, Any]
    read: str = ""  # the name under which it reads the field of `WideRow`


class Output(NamedTuple):
    name: str
    variable: str
    route: str = ""  # the field that chooses one of two topics


@dataclass(frozen=True)
class Program:
    """Steps that lead to no output are not part of its text."""

    steps: tuple[Step, ...]
    outputs: tuple[Output, ...] = ()
    is_ordered: bool = True  # whether the input streams are
    may_idle: bool = False

    @cached_property
    def relations(self) -> dict[str, Relation]:
        """Raises Unfit."""
        relations: dict[str, Relation] = {}
        for step in self.steps:
            inputs = [replace(relations[variable], python=variable) for variable in step.inputs]
            timing = {} if inputs else {"is_ordered": self.is_ordered, "may_idle": self.may_idle}
            rows = OPERATORS[step.operator].build(step.name, *inputs, **step.options, **timing)
            relations[step.variable] = reading_extra(rows, inputs, step.read) if step.read else rows
        return relations

    @property
    def is_valid(self) -> bool:
        try:
            return bool(self.relations) and sum(bool(step.inputs) for step in self.used_steps) <= MAX_STEPS
        except Unfit:
            return False

    @property
    def used_steps(self) -> list[Step]:
        used = {output.variable for output in self.outputs}
        for step in reversed(self.steps):
            if step.variable in used:
                used.update(step.inputs)
        return [step for step in self.steps if step.variable in used]

    @cached_property
    def by_variable(self) -> dict[str, Step]:
        return {step.variable: step for step in self.used_steps}

    @property
    def topics(self) -> dict[str, Relation]:
        """What each output topic must hold."""
        return {topic: rows for output in self.outputs for topic, rows in self._written(output).items()}

    @property
    def text(self) -> str:
        lines = [f"{step.variable} = {self.relations[step.variable].python}" for step in self.used_steps]
        lines += dict.fromkeys(rows.python for rows in self.topics.values())
        return _HEADER + "\n".join(lines) + "\n"

    def with_step(self, changed: Step) -> Program:
        return replace(self, steps=tuple(changed if step.variable == changed.variable else step for step in self.steps))

    def without_step(self, variable: str, input_index: int = 0) -> Program:
        """Its readers read one of its inputs instead."""
        for removed in self.steps:
            if removed.variable == variable and removed.inputs:
                rest = replace(self, steps=tuple(step for step in self.steps if step is not removed))
                return rest.redirected(variable, removed.inputs[input_index])
        return self

    def redirected(self, old: str, new: str) -> Program:
        steps = [
            step._replace(inputs=tuple(new if name == old else name for name in step.inputs)) for step in self.steps
        ]
        outputs = [output._replace(variable=new) if output.variable == old else output for output in self.outputs]
        return replace(self, steps=tuple(steps), outputs=tuple(outputs))

    def _written(self, output: Output) -> dict[str, Relation]:
        rows = replace(self.relations[output.variable], python=output.variable)
        if rows.is_revised:  # only the sum of all corrections is determined
            total = OPERATORS["aggregate"].build
            rows = total(f"{output.name}-total", rows, '.group_by("g")', 'accumulate(Squares(), "v")', "", "")
        topic = f"{output.name}-{'table' if rows.is_table else 'stream'}"
        if not output.route:
            return {topic: rows.then(f'.to("{topic}")', rows.sql)}
        topics = [topic, f"{topic}-odd"]
        call = f'.to(when(col("{output.route}") % 2 == 1).then("{topics[1]}").otherwise("{topic}"), topics={topics})'
        return {
            topic: rows.then(call, f"from {rows.sql} where coalesce({output.route}, 0) % 2 = {remainder}")
            for remainder, topic in enumerate(topics)
        }


def random_program(random: Random, *, may_idle: bool) -> Program:
    sources = [Step(topic, topic, "source", (), _options(random, "source")) for topic in STREAM_TOPICS + TABLE_TOPICS]
    program = Program(tuple(sources), is_ordered=random.random() < 0.75, may_idle=may_idle)
    for number in range(random.choice([2, 3, 4, 5, MAX_STEPS, MAX_STEPS])):
        program = _append_step(random, program, f"s{number}")
    read = {variable for step in program.steps for variable in step.inputs}
    written = [step for step in program.steps if step.inputs and (step.variable not in read or random.random() < 0.2)]
    return replace(
        program, outputs=tuple(Output(f"out-{step.name}", step.variable, _route(random)) for step in written)
    )


def random_edit(random: Random, program: Program, new_name: str) -> Program:
    while True:
        edit = random.choices(list(_EDITS), list(_EDITS.values()))[0]
        try:
            edited = edit(random, program, random.choice(program.used_steps), new_name)
        except Unfit:
            continue
        if edited.is_valid and edited.text != program.text:
            return edited


def _append_step(random: Random, program: Program, name: str) -> Program:
    while True:
        operator = _operator(random)
        for _ in range(20):  # so that operators with many conditions are not rare
            longer = replace(program, steps=(*program.steps, _step(random, name, operator, program.steps)))
            if longer.is_valid:
                return longer


def _operator(random: Random) -> str:
    return random.choices(list(OPERATORS), [operator.weight for operator in OPERATORS.values()])[0]


def _input_weight(step: Step, *, is_latest: bool) -> int:
    if not step.inputs:
        return 1
    return 25 if is_latest else 4


def _step(random: Random, name: str, operator: str, earlier: tuple[Step, ...]) -> Step:
    weights = [_input_weight(step, is_latest=step is earlier[-1]) for step in earlier]
    inputs = [*random.choices(earlier, weights), *random.choices(earlier, k=OPERATORS[operator].inputs - 1)]
    random.shuffle(inputs)
    return Step(name, name, operator, tuple(step.variable for step in inputs), _options(random, operator))


def _options(random: Random, operator: str) -> dict[str, Any]:
    return {name: random.choice(choices) for name, choices in OPERATORS[operator].options.items()}


def _route(random: Random) -> str:
    return random.choice(["", "", "", "", "g", "v"])


def _change_option(random: Random, program: Program, step: Step, _: str) -> Program:
    require(step.options)
    name, choice = random.choice(list(_options(random, step.operator).items()))
    return program.with_step(step._replace(options=step.options | {name: choice}))


def _change_columns(random: Random, program: Program, step: Step, _: str) -> Program:
    require("unrelated" in step.options)
    columns = random.choice(["", _options(random, step.operator)["unrelated"]])
    return program.with_step(step._replace(options=step.options | {"unrelated": columns}))


def _change_class(_: Random, program: Program, step: Step, _name: str) -> Program:
    require(value := {"Row": "WideRow", "WideRow": "Row"}.get(step.options.get("value", "")))
    return program.with_step(step._replace(options=step.options | {"value": value}))


def _read_field(random: Random, program: Program, step: Step, name: str) -> Program:
    require(not step.read)
    program = program.with_step(step._replace(read=random.choice(["extra", "extra", "r_extra"])))
    return _change_class(random, program, random.choice(program.used_steps), name) if random.random() < 0.3 else program


def _rename_step(_: Random, program: Program, step: Step, name: str) -> Program:
    require(step.inputs)
    return program.with_step(step._replace(name=name))


def _remove_step(random: Random, program: Program, step: Step, _: str) -> Program:
    return program.without_step(step.variable, random.choice([0, -1]))


def _insert_step(random: Random, program: Program, step: Step, name: str) -> Program:
    position = program.steps.index(step) + 1
    added = _step(random, name, _operator(random), program.steps[:position])
    added = added._replace(inputs=(step.variable, *added.inputs[1:]))
    program = program.redirected(step.variable, name)
    return replace(program, steps=(*program.steps[:position], added, *program.steps[position:]))


def _add_branch(random: Random, program: Program, _: Step, name: str) -> Program:
    program = _append_step(random, program, name)
    return _add_output(random, program, program.steps[-1], name)


def _add_output(random: Random, program: Program, step: Step, name: str) -> Program:
    return replace(program, outputs=(*program.outputs, Output(f"out-{name}", step.variable, _route(random))))


def _change_route(random: Random, program: Program, _step: Step, _name: str) -> Program:
    return replace(program, outputs=tuple(output._replace(route=_route(random)) for output in program.outputs))


_EDITS: dict[Callable[[Random, Program, Step, str], Program], int] = {
    _change_option: 12,
    _change_columns: 20,  # these three fit few steps
    _change_class: 20,
    _read_field: 30,
    _rename_step: 6,
    _remove_step: 3,
    _insert_step: 5,
    _add_branch: 2,
    _add_output: 1,
    _change_route: 1,
}
