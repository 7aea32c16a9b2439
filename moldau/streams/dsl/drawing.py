"""Draws a program's topology as text, as a Mermaid flowchart or as a Graphviz graph."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import InputNode, JoinNode, SinkNode, SourceNode, Step


class GraphNode(NamedTuple):
    """A step in the drawn graph. `inputs` holds the index of the node that feeds each of its inputs."""

    step: Step
    inputs: list[int]


def graph(plan: ExecutionPlan) -> list[GraphNode]:
    """Return a graph node for each step. A step with a single input is listed after that input."""
    places = {step: at for at, step in enumerate(plan.steps)}
    return [GraphNode(step, [places[sender] for sender in inputs]) for step, inputs in plan.step_inputs().items()]


def as_text(plan: ExecutionPlan) -> str:
    """Draw the topology as trees of text.

    A new tree starts at each source, and at each operator with several inputs. Numbers in brackets connect the trees.
    """
    nodes = graph(plan)
    roots = sorted((at for at, node in enumerate(nodes) if len(node.inputs) != 1), key=lambda at: nodes[at].step.number)
    merging = [at for at in roots if nodes[at].inputs]
    targets = {sender: f"[{number}]" for number, at in enumerate(merging, 1) for sender in nodes[at].inputs}

    def tree(at: int, first: str, indent: str) -> Iterator[str]:
        """Yield the lines for node `at` and its descendants. `first` is the prefix of the first line."""
        step = nodes[at].step
        following = [child for child, node in enumerate(nodes) if node.inputs == [at]]
        yield f"{first}{step.what}{f' ──> {targets[at]}' if at in targets else ''}"
        notes = [f"input {number}: {nodes[sender].step.label}" for number, sender in enumerate(nodes[at].inputs, 1)]
        for note in [*(notes if len(notes) > 1 else ()), *plan.topic_notes(step)]:
            yield f"{indent}{'│' if following else ' '} ({note})"
        for child in following:
            branch, below = ("└─ ", "   ") if child == following[-1] else ("├─ ", "│  ")
            yield from tree(child, indent + branch, indent + below)

    trees = [tree(at, f"[{merging.index(at) + 1}] " if at in merging else "", "") for at in roots]
    return "\n\n".join([f"{plan.app}:", *("\n".join(lines) for lines in trees)])


def as_mermaid(plan: ExecutionPlan) -> str:
    labels, edges = _shapes(plan)
    lines = ["flowchart TD"]
    for at, (label, is_topic) in enumerate(labels):
        text = "".join(f"#{ord(char)};" if char in '"#&<>`\n' else char for char in label)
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
    """Return the nodes to draw as (label, is_topic), and the edges as pairs of node indexes.

    Besides the steps, each table that is used in a lookup gets a node.
    """
    nodes = graph(plan)
    labels = [(_label(node.step), isinstance(node.step.what, SourceNode | SinkNode)) for node in nodes]
    edges = [(source, at) for at, node in enumerate(nodes) for source in node.inputs]
    for at, node in enumerate(nodes):
        if isinstance(node.step.what, JoinNode):
            edges.append((len(labels), at))
            labels.append((f"table {node.step.what.table.topic}", True))
    return labels, edges


def _label(step: Step) -> str:
    """Return the text that a drawing shows for a step."""
    text = str(step.what)
    return text.rpartition(" for ")[0] if isinstance(step.what, InputNode) else text
