"""Lists the mutations of a file. The operators are those of cargo-mutants."""

import hashlib
import itertools
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from tree_sitter import Node

from .syntax import Kind, SourceFile, Span, child, parts_of, text_of

ARITHMETIC = {
    "+": "- *",
    "-": "+ /",
    "*": "+ /",
    "/": "% *",
    "%": "/ +",
    "<<": ">>",
    ">>": "<<",
    "&": "| ^",
    "|": "& ^",
    "^": "& |",
}
COMPARISONS = {"==": "!=", "!=": "==", "<": "== > <=", ">": "== < >=", "<=": ">", ">=": "<"}
ASSIGNMENTS = {f"{old}=": " ".join(f"{other}=" for other in new.split()) for old, new in ARITHMETIC.items()}
BINARY = ARITHMETIC | COMPARISONS | ASSIGNMENTS | {"&&": "||", "||": "&&"}
# The compiler evaluates these, so a run-time switch cannot change them. Nested functions are listed separately.
SKIPPED = ("const_item", "static_item", "const_block", "array_type", "type_arguments", "attribute_item", "function_item")


@dataclass(frozen=True)
class Expression:
    """Replaces the expression at the mutation's span."""

    text: str


@dataclass(frozen=True)
class Comparison:
    """Replaces the operator of the comparison at the mutation's span."""

    left: Span
    right: Span
    old: str
    new: str


@dataclass(frozen=True)
class Body:
    """Replaces the function body at the mutation's span."""

    value: str


@dataclass(frozen=True)
class IteratorBody:
    """Replaces the body of a function that returns `impl Iterator`. The new iterator yields the `Option` in `item`."""

    item: str


@dataclass(frozen=True)
class Arm:
    """Deletes the match arm whose pattern is at the mutation's span."""


Change = Expression | Comparison | Body | IteratorBody | Arm


@dataclass(frozen=True)
class Mutation:
    file: str
    function: str
    operator: str
    occurrence: int  # counts the mutations with the same operator in the function, from 1
    line: int
    span: Span
    change: Change

    @property
    def id(self) -> str:
        """An identity that edits outside the function do not change."""
        return f"{self.file}: {self.function}: {self.operator} #{self.occurrence}"


def number_of(text: str) -> int:
    """Returns a 64-bit hash that is the same in every process."""
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big")


def values_of(node: Node | None) -> list[str]:
    """Returns expressions that probably have the given type."""
    if node is None or node.type == "unit_type":
        return ["()"]
    if node.type == "never_type":
        return []
    if node.type == "tuple_type":
        return [f"({', '.join(values)},)" for values in itertools.product(*map(values_of, parts_of(node)))]
    if node.type == "array_type" and node.child_by_field_name("length"):
        return [f"[{value}; {text_of(child(node, 'length'))}]" for value in values_of(child(node, "element"))]
    if node.type == "reference_type":
        inner = child(node, "type")
        if text_of(inner) == "str":
            return ['""', '"xyzzy"']
        if inner.type == "array_type" and not inner.child_by_field_name("length"):
            return [f"Vec::leak(vec![{value}])" for value in ["", *values_of(child(inner, "element"))]]
        shared = "" if any(part.type == "mutable_specifier" for part in node.children) else "&*"
        return [f"{shared}Box::leak(Box::new({value}))" for value in values_of(inner)]
    path, arguments = text_of(node), []
    if node.type == "generic_type":
        path = text_of(child(node, "type"))
        arguments = [values_of(part) for part in parts_of(child(node, "type_arguments")) if part.type != "lifetime"]
    name = path.split("::")[-1]
    if re.fullmatch(r"[ui](\d+|size)", name):
        return ["0", "1"] if name[0] == "u" else ["0", "1", "-1"]
    if name.startswith("NonZero"):
        return ["1.try_into().unwrap()"]
    if name == "Result":
        return [f"Ok({value})" for value in (arguments[0] if arguments else ["Default::default()"])]
    if arguments and name == "Option":
        return ["None", *(f"Some({value})" for value in arguments[0])]
    if arguments and name in ("Box", "Arc", "Rc"):
        return [f"{path}::new({value})" for value in arguments[0]]
    if arguments and name == "Cow":
        return [f"{path}::{form}" for value in arguments[0] for form in (f"Borrowed({value})", f"Owned({value}.to_owned())")]
    if arguments and name in ("Vec", "VecDeque", "BTreeSet", "BinaryHeap"):
        return [f"{path}::new()", *(f"{path}::from([{value}])" for value in arguments[0])]
    if arguments and name == "BTreeMap":
        return [f"{path}::new()", *(f"{path}::from([({key}, {value})])" for key, value in itertools.product(*arguments))]
    floats = ["0.0", "1.0", "-1.0"]
    known = {"bool": ["true", "false"], "String": ["String::new()", '"xyzzy".into()'], "f32": floats, "f64": floats}
    return known.get(name, ["Default::default()"])


def item_type(node: Node | None) -> Node | None:
    """Returns the `T` of `impl Iterator<Item = T>`."""
    if node is None or not text_of(node).startswith("impl Iterator<"):
        return None
    while node.type != "type_binding":
        node = parts_of(node)[-1 if node.type == "generic_type" else 0]
    return child(node, "type")


def body_changes(function: Node, name: str) -> Iterator[tuple[str, Node, Change]]:
    body, returns = child(function, "body"), function.child_by_field_name("return_type")
    if not parts_of(body) or name.split("::")[-1] == "new" or name.endswith(" as Default>::default"):
        return
    if item := item_type(returns):
        yield "return empty()", body, IteratorBody("None")
        yield from ((f"return once({value})", body, IteratorBody(f"Some({value})")) for value in values_of(item))
    else:
        # A body that already is the value would not change.
        values = (value for value in values_of(returns) if value != text_of(body)[1:-1].strip())
        yield from ((f"return {value}", body, Body(value)) for value in values)


def changes_at(node: Node, source: bytes) -> Iterator[tuple[str, Node, Change]]:
    """Yields the operator, the changed node and the change for each mutation of `node` itself."""

    def code(part: Node) -> str:
        return source[part.start_byte : part.end_byte].decode()

    if node.type in ("binary_expression", "compound_assignment_expr"):
        left, old, right = child(node, "left"), text_of(child(node, "operator")), child(node, "right")
        for new in BINARY[old].split():
            comparison = Comparison(left.byte_range, right.byte_range, old, new)
            yield (
                f"{old} to {new}",
                node,
                comparison if old in COMPARISONS else Expression(f"({code(left)}) {new} ({code(right)})"),
            )
    elif node.type == "unary_expression" and node.children[0].type in ("!", "-"):
        yield f"delete {node.children[0].type}", node, Expression(code(parts_of(node)[0]))
    elif node.type == "match_block":
        patterns = [child(arm, "pattern") for arm in parts_of(node) if arm.type == "match_arm"]
        for pattern in patterns:
            if guard := pattern.child_by_field_name("condition"):
                yield from ((f"guard to {value}", guard, Expression(value)) for value in ("true", "false"))
            elif text_of(pattern) != "_" and "_" in map(text_of, patterns):
                yield "delete arm", pattern, Arm()
    elif node.type == "struct_expression":
        fields = parts_of(child(node, "body"))
        if fields and fields[-1].type == "base_field_initializer":
            for field in fields[:-1]:
                rest = ", ".join(code(other) for other in fields if other != field)
                name = text_of(field.child_by_field_name("field") or field)
                yield f"delete field {name}", node, Expression(f"{code(child(node, 'name'))} {{ {rest} }}")


def changes_below(node: Node, source: bytes) -> Iterator[tuple[str, Node, Change]]:
    yield from changes_at(node, source)
    length = node.child_by_field_name("length") if node.type == "array_expression" else None
    for part in node.named_children:
        if part.type not in SKIPPED and part != length:
            yield from changes_below(part, source)


def mutations_of(file: SourceFile) -> Iterator[Mutation]:
    """Yields the mutations of the product code that is compiled into the simulator."""
    seen: Counter[tuple[str, str]] = Counter()
    for function in file.functions:
        modifiers = [text_of(part) for part in function.node.children if part.type == "function_modifiers"]
        if re.search("const|unsafe", "".join(modifiers)):
            continue
        changes = [*body_changes(function.node, function.name), *changes_below(child(function.node, "body"), file.source)]
        for operator, node, change in changes:
            if file.kind_at(node.start_byte) == Kind.SIMULATED:
                seen[function.name, operator] += 1
                place = node.child_by_field_name("operator") or node
                occurrence, line = seen[function.name, operator], file.line_at(place.start_byte)
                yield Mutation(file.path, function.name, operator, occurrence, line, node.byte_range, change)
