"""A program's topology as a graph, and its drawings: text, Mermaid and Graphviz."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import InputNode, JoinNode, OperatorNode, SinkNode, SourceNode, Step


class GraphNode(NamedTuple):
    """`inputs`: the indexes of the nodes whose records it gets, in the order of its inputs."""

    step: Step
    inputs: list[int]


def graph(plan: ExecutionPlan) -> list[GraphNode]:
    """All steps. One with a single input comes after it."""
    found = plan.steps
    places = {id(step): at for at, step in enumerate(found)}
    before = {id(following): places[id(step)] for step in found for following in step.next}
    nodes = []
    for step in found:
        if isinstance(step.what, OperatorNode):
            inputs = plan.operators[step.what.name].inputs
            nodes.append(GraphNode(step, [places[id(inputs[index].step)] for index in sorted(inputs)]))
        else:
            nodes.append(GraphNode(step, [before[id(step)]] if id(step) in before else []))
    return nodes


def as_text(plan: ExecutionPlan) -> str:
    """Each source, and each operator with several inputs, starts a tree. Numbers connect the trees."""
    nodes = graph(plan)
    roots = sorted((at for at, each in enumerate(nodes) if len(each.inputs) != 1), key=lambda at: nodes[at].step.number)
    merging = [at for at in roots if nodes[at].inputs]
    targets = {sender: f"[{number}]" for number, at in enumerate(merging, 1) for sender in nodes[at].inputs}

    def tree(at: int, first: str, indent: str) -> Iterator[str]:
        step = nodes[at].step
        following = [each for each, node in enumerate(nodes) if node.inputs == [at]]
        yield f"{first}{step.what}{f' ──> {targets[at]}' if at in targets else ''}"
        notes = [f"input {number}: {nodes[each].step.label}" for number, each in enumerate(nodes[at].inputs, 1)]
        for note in [*(notes if len(notes) > 1 else ()), *plan.topic_notes(step)]:
            yield f"{indent}{'│' if following else ' '} ({note})"
        for each in following:
            branch, below = ("└─ ", "   ") if each == following[-1] else ("├─ ", "│  ")
            yield from tree(each, indent + branch, indent + below)

    trees = [tree(at, f"[{merging.index(at) + 1}] " if at in merging else "", "") for at in roots]
    return "\n\n".join([f"{plan.app}:", *("\n".join(each) for each in trees)])


def as_mermaid(plan: ExecutionPlan) -> str:
    labels, edges = _shapes(plan)
    lines = ["flowchart TD"]
    for at, (label, is_topic) in enumerate(labels):
        text = "".join(f"#{ord(each)};" if each in '"#&<>`\n' else each for each in label)
        lines.append(f'  n{at}(["{text}"])' if is_topic else f'  n{at}["{text}"]')
    return "\n".join([*lines, *(f"  n{source} --> n{target}" for source, target in edges)])


def as_dot(plan: ExecutionPlan) -> str:
    labels, edges = _shapes(plan)
    lines = [f'digraph "{plan.app}" {{']
    for at, (label, is_topic) in enumerate(labels):
        text = label.replace("\\", "\\\\").replace('"', '\\"')
        lines.append(f'  n{at} [label="{text}", shape={"ellipse" if is_topic else "box"}];')
    return "\n".join([*lines, *(f"  n{source} -> n{target};" for source, target in edges), "}"])


DRAWINGS = {"text": as_text, "list": ExecutionPlan.describe, "mermaid": as_mermaid, "dot": as_dot}


def _shapes(plan: ExecutionPlan) -> tuple[list[tuple[str, bool]], list[tuple[int, int]]]:
    """Labels, with whether each is a topic, and edges. A table that a stream looks up is a node too."""
    nodes = graph(plan)
    labels = [(_label(node.step), isinstance(node.step.what, SourceNode | SinkNode)) for node in nodes]
    edges = [(source, at) for at, node in enumerate(nodes) for source in node.inputs]
    for at, node in enumerate(nodes):
        if isinstance(node.step.what, JoinNode):
            edges.append((len(labels), at))
            labels.append((f"table {node.step.what.table.topic}", True))
    return labels, edges


def _label(step: Step) -> str:
    text = str(step.what)
    return text.rpartition(" for ")[0] if isinstance(step.what, InputNode) else text
