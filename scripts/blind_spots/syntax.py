"""Parses the product's crates and determines which builds contain each piece of code."""

import bisect
import re
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

from .workspace import Failure

RUST = Language(tree_sitter_rust.language())
COMMENTS = ("line_comment", "block_comment")
# The first arm of a `mutate!`, which follows the correct expression.
MUTANT_ARM = re.compile(rb",(\s|//.*\n)*[A-Z]\w+\s*(=>|if\b)")
# Code that only tests use, although no `cfg` says so.
STORAGE_TEST_SUITE, MUTANT_CATALOGUE = "src/storage/src/suite/", "src/base/src/mutants"
Span = tuple[int, int]  # byte offsets, with an exclusive end


class Kind(Enum):
    SIMULATED = "product code that is compiled into the simulator"
    PRODUCTION = "product code that only production builds contain"
    MUTANT = "the catalogue's mutants"
    TEST = "tests, and code for other platforms"


# A build is a pair (has --cfg madsim, has the feature `mutants`).
Builds = frozenset[tuple[bool, bool]]
ALL_BUILDS: Builds = frozenset((madsim, mutants) for madsim in (False, True) for mutants in (False, True))


def kind_of(builds: Builds) -> Kind:
    if {(True, False), (True, True)} <= builds:
        return Kind.SIMULATED
    if (False, False) in builds:
        return Kind.PRODUCTION
    return Kind.MUTANT if builds else Kind.TEST


def builds_of(predicate: str) -> Builds:
    """Evaluates a `cfg` predicate, for Linux and outside of tests."""
    tokens = re.findall(r'\w+\s*=\s*"[^"]*"|\w+|[()]', predicate)

    def parse() -> Builds:
        word = re.sub(r'[\s"]', "", tokens.pop(0))
        if word in ("all", "any", "not"):
            tokens.pop(0)
            parts = []
            while tokens[0] != ")":
                parts.append(parse())
            tokens.pop(0)
            some: Builds = frozenset().union(*parts)
            return {"all": ALL_BUILDS.intersection(*parts), "any": some, "not": ALL_BUILDS - some}[word]
        if word in ("madsim", "feature=mutants"):
            return frozenset(build for build in ALL_BUILDS if build[word != "madsim"])
        is_feature = word.startswith("feature=") and word != "feature=testing"
        return ALL_BUILDS if is_feature or word in ("unix", "target_os=linux", "target_env=gnu") else frozenset()

    return parse()


def text_of(node: Node | None) -> str:
    return (node.text or b"").decode() if node else ""


def child(node: Node, name: str) -> Node:
    found = node.child_by_field_name(name)
    assert found is not None, f"{node.type} has no {name}"
    return found


def parts_of(node: Node) -> list[Node]:
    return [part for part in node.named_children if part.type not in COMMENTS]


def walk(node: Node) -> Iterator[Node]:
    """Yields `node` and its named descendants in source order."""
    stack = [node]
    while stack:
        node = stack.pop()
        yield node
        stack.extend(reversed(node.named_children))


def attributes_of(node: Node) -> list[Node]:
    found = [part for part in node.named_children if part.type == "inner_attribute_item"]
    if node.type in ("match_arm", "field_initializer", "shorthand_field_initializer"):
        return [part for part in node.named_children if part.type == "attribute_item"]
    before = node.prev_named_sibling
    while before and before.type in ("attribute_item", *COMMENTS):
        if before.type == "attribute_item":
            found.append(before)
        before = before.prev_named_sibling
    return found


def type_name(node: Node) -> str:
    """Returns a type's text without paths and lifetimes."""
    return re.sub(r"\w+::|<'\w+>|'\w+,? ?", "", " ".join(text_of(node).split()))


def name_of(function: Node) -> str:
    """Returns `name`, `Type::name` or `<Type as Trait>::name`."""
    name, outer = text_of(child(function, "name")), function.parent
    while outer:
        if outer.type == "impl_item":
            owner, trait = type_name(child(outer, "type")).split("<")[0], outer.child_by_field_name("trait")
            name = f"<{owner} as {type_name(trait)}>::{name}" if trait else f"{owner}::{name}"
        elif outer.type in ("function_item", "trait_item", "mod_item"):
            name = f"{text_of(child(outer, 'name'))}::{name}"
        outer = outer.parent
    return name


def unwrap_mutate(source: bytes) -> tuple[Node, list[Span]]:
    """Parses `source` with each `mutate!` reduced to its correct expression, at the same offsets.

    Also returns the spans of the mutants' arms.
    """
    text = bytearray(source)
    arms: list[Span] = []
    while True:
        root = Parser(RUST).parse(bytes(text)).root_node
        calls = [
            node for node in walk(root) if node.type == "macro_invocation" and text_of(child(node, "macro")) == "mutate"
        ]
        if not calls:
            return root, arms
        for call in calls:
            commas = [token for token in call.children[-1].children if token.type == ","]
            first_arm = next(comma for comma in commas[1:] if MUTANT_ARM.match(source, comma.start_byte))
            arms.append((first_arm.start_byte, call.end_byte))
            for start, end in ((call.start_byte, commas[0].end_byte), arms[-1]):
                text[start:end] = re.sub(rb"[^\n]", b" ", text[start:end])
            text[call.start_byte], text[call.end_byte - 1] = b"()"


@dataclass(frozen=True)
class Function:
    name: str
    node: Node


class SourceFile:
    """A parsed file. `path` is relative to the repository, and `builds` are those that contain the file."""

    def __init__(self, path: str, source: bytes, builds: Builds = ALL_BUILDS) -> None:
        self.path, self.source = path, source
        self.root, self.mutant_arms = unwrap_mutate(source)
        self.lines = source.split(b"\n")
        self.line_starts = [0] + [match.end() for match in re.finditer(b"\n", source)]
        self.functions: list[Function] = []
        self.modules: list[Node] = []
        # Outer spans come before the spans inside them.
        self.conditions: list[tuple[Span, Builds]] = [((0, len(source) + 1), builds)]
        for node in walk(self.root):
            self.visit(node)

    def visit(self, node: Node) -> None:
        if node.type in ("attribute_item", *COMMENTS):
            return
        attributes = attributes_of(node)
        for attribute in attributes:
            match = re.fullmatch(r"#!?\[cfg\((.*)\)\]", text_of(attribute), re.DOTALL)
            if match:
                start = min(part.start_byte for part in [node, *attributes])
                self.conditions.append(((start, node.end_byte), self.builds_at(node.start_byte) & builds_of(match[1])))
        if node.type == "function_item":
            self.functions.append(Function(name_of(node), node))
        elif node.type == "mod_item" and not node.child_by_field_name("body"):
            self.modules.append(node)

    def builds_at(self, offset: int) -> Builds:
        return next(builds for (start, end), builds in reversed(self.conditions) if start <= offset < end)

    def kind_at(self, offset: int) -> Kind:
        kind = Kind.TEST if self.path.startswith(STORAGE_TEST_SUITE) else kind_of(self.builds_at(offset))
        is_mutant = self.path.startswith(MUTANT_CATALOGUE) or any(start <= offset < end for start, end in self.mutant_arms)
        return Kind.MUTANT if is_mutant and kind != Kind.TEST else kind

    def line_at(self, offset: int) -> int:
        return bisect.bisect_right(self.line_starts, offset)

    def offset_of(self, line: int) -> int:
        """Returns the offset of the line's first character after its indentation."""
        text = self.lines[line - 1]
        return self.line_starts[line - 1] + len(text) - len(text.lstrip())

    def kind_of_line(self, line: int) -> Kind:
        return self.kind_at(self.offset_of(line))

    def function_of_line(self, line: int) -> str:
        offset = self.offset_of(line)
        inside = (
            function for function in reversed(self.functions) if function.node.start_byte <= offset < function.node.end_byte
        )
        return next((function.name for function in inside), "(outside functions)")

    def code_lines(self) -> list[int]:
        """Returns the lines that are neither blank nor comments."""
        return [number for number, text in enumerate(self.lines, 1) if text.strip() and not text.lstrip().startswith(b"//")]


def read_crate(root: Path, crate: str, builds: Builds = ALL_BUILDS) -> Iterator[SourceFile]:
    """Yields the modules of the library in the directory `crate`, except for test modules."""
    pending = [(Path(crate, "src/lib.rs"), builds)]
    # A file that a `path` attribute names has its submodules beside it, like mod.rs.
    explicit_files: set[Path] = set()
    while pending:
        path, builds = pending.pop()
        file = SourceFile(str(path), (root / path).read_bytes(), builds)
        if file.root.has_error:
            line = next((file.line_at(node.start_byte) for node in walk(file.root) if node.is_error), 1)
            raise Failure(
                f"{path}:{line}: cannot parse the file; if it compiles, update tree-sitter-rust in requirements.txt"
            )
        yield file
        directory = path.parent if path.name in ("lib.rs", "mod.rs") or path in explicit_files else path.with_suffix("")
        for module in file.modules:
            if not file.builds_at(module.start_byte):
                continue
            name = text_of(child(module, "name"))
            explicit = re.findall(r'#\[path = "(.*?)"\]', "".join(map(text_of, attributes_of(module))))
            candidates = [path.parent / other for other in explicit] + [
                directory / f"{name}.rs",
                directory / name / "mod.rs",
            ]
            found = next((candidate for candidate in candidates if (root / candidate).exists()), None)
            if found is None:
                raise Failure(f"{path}: cannot find the file of module `{name}`")
            if explicit:
                explicit_files.add(found)
            pending.append((found, file.builds_at(module.start_byte)))
