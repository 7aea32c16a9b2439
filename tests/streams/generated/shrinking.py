"""Reduces a failing scenario to one that is short enough to read."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from tests.streams.generated.operators import OPERATORS, TABLE_TOPICS
from tests.streams.generated.programs import Program
from tests.streams.generated.scenarios import Record, Scenario


def shrink(scenario: Scenario, fails: Callable[[Scenario], bool], attempts: int = 200) -> Scenario:
    tried = {str(scenario)}
    for simplify in (_simpler_programs, _fewer_actions, _simpler_programs, _first_options):
        position = 0
        candidates = list(simplify(scenario))
        while position < len(candidates) and len(tried) <= attempts:
            candidate = candidates[position]
            position += 1
            if _is_valid(candidate) and str(candidate) not in tried:
                tried.add(str(candidate))
                if fails(candidate):
                    scenario = candidate
                    candidates = list(simplify(candidate))
                    position = max(position - 3, 0)  # the list has become shorter
    return scenario


def _is_valid(scenario: Scenario) -> bool:
    rows = [action for action in scenario.actions if isinstance(action, Record) and action.topic in TABLE_TOPICS]
    has_first_rows = {row[:2] for row in rows} == {row[:2] for row in rows if row.time == 0}
    return has_first_rows and all(program.outputs and program.is_valid for program in scenario.programs)


def _simpler_programs(scenario: Scenario) -> Iterator[Scenario]:
    yield replace(scenario, lag_seed=None)
    yield replace(scenario, partitions=1)
    yield replace(scenario, spills=False)
    for program in scenario.programs:
        yield replace(
            scenario,
            program=program,
            actions=tuple(action for action in scenario.actions if not isinstance(action, Program)),
        )
    for name in dict.fromkeys(output.name for program in scenario.programs for output in program.outputs):
        yield _in_all_programs(scenario, partial(_without_output, name=name))
    for variable in dict.fromkeys(step.variable for program in scenario.programs for step in program.used_steps[::-1]):
        for index in (0, -1):
            yield _in_all_programs(scenario, partial(Program.without_step, variable=variable, input_index=index))


def _fewer_actions(scenario: Scenario) -> Iterator[Scenario]:
    *actions, check = scenario.actions
    for size in (32, 12, 4, 1):
        for end in range(len(actions), 0, -size):
            start = max(end - size, 0)
            edits = [action for action in actions[start:end] if isinstance(action, Program) and size > 1]
            yield replace(scenario, actions=(*actions[:start], *edits, *actions[end:], check))


def _first_options(scenario: Scenario) -> Iterator[Scenario]:
    yield _in_all_programs(scenario, _without_routes)
    for step in scenario.programs[-1].used_steps:
        for name, choices in OPERATORS[step.operator].options.items():
            yield _in_all_programs(scenario, partial(_with_option, variable=step.variable, option={name: choices[0]}))


def _in_all_programs(scenario: Scenario, change: Callable[[Program], Program]) -> Scenario:
    actions = tuple(change(action) if isinstance(action, Program) else action for action in scenario.actions)
    return replace(scenario, program=change(scenario.program), actions=actions)


def _without_output(program: Program, name: str) -> Program:
    return replace(program, outputs=tuple(output for output in program.outputs if output.name != name))


def _without_routes(program: Program) -> Program:
    return replace(program, outputs=tuple(output._replace(route="") for output in program.outputs))


def _with_option(program: Program, variable: str, option: dict[str, object]) -> Program:
    for step in program.steps:
        if step.variable == variable:
            return program.with_step(step._replace(options=step.options | option))
    return program
