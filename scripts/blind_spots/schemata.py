"""Rewrites a file so that it contains many mutations, each behind a run-time switch (mutant schemata)."""

from collections.abc import Iterable
from dataclasses import dataclass

from .operators import (
    Arm,
    Body,
    Comparison,
    Expression,
    IteratorBody,
    Mutation,
    number_of,
)
from .syntax import Span

SWITCH_MODULE = "::eraft_base::switch"


@dataclass(frozen=True)
class Site:
    """One mutation, or all mutations of one comparison."""

    span: Span
    mutations: list[Mutation]


def switch_of(mutation: Mutation) -> str:
    switch = f"{SWITCH_MODULE}::Switch"
    return f"({{ static SWITCH: {switch} = {switch}::new({number_of(mutation.id)}); &SWITCH }})"


def sites_of(mutations: Iterable[Mutation]) -> list[Site]:
    """Returns the sites, with each before those that it contains."""
    sites: dict[Span | str, Site] = {}
    for mutation in mutations:
        key = mutation.span if isinstance(mutation.change, Comparison) else mutation.id
        sites.setdefault(key, Site(mutation.span, [])).mutations.append(mutation)

    def order(site: Site) -> tuple[int, int, bool, str]:
        # A comparison rewrites its own syntax, so other sites with the same span must be outside it.
        is_innermost = isinstance(site.mutations[0].change, Comparison)
        return site.span[0], -site.span[1], is_innermost, site.mutations[0].id

    return sorted(sites.values(), key=order)


class Rewritten:
    """The rewritten file, and the mutations that each part of it belongs to."""

    def __init__(self, source: bytes, mutations: Iterable[Mutation]) -> None:
        self.source, self.text = source, bytearray()
        self.generated: list[tuple[Span, list[Mutation]]] = []
        self.enclosing: list[tuple[Span, list[Mutation]]] = []
        self.copy((0, len(source)), sites_of(mutations))

    def blame(self, span: Span) -> list[Mutation]:
        """Returns the mutations that a compiler error at `span` is attributed to."""
        for candidates in (self.generated, self.enclosing):
            for (start, end), mutations in candidates:
                if start <= span[0] < end:
                    return mutations
        return []

    def copy(self, span: Span, sites: list[Site]) -> None:
        at, end = span
        for index, site in enumerate(sites):
            if at <= site.span[0] and site.span[1] <= end:
                self.text += self.source[at : site.span[0]]
                start = len(self.text)
                self.rewrite(site, sites[index + 1 :])
                self.enclosing.append(((start, len(self.text)), site.mutations))
                at = site.span[1]
        self.text += self.source[at:end]

    def rewrite(self, site: Site, inner: list[Site]) -> None:
        def emit(text: str, mutations: list[Mutation] = site.mutations) -> None:
            start = len(self.text)
            self.text += text.encode()
            self.generated.append(((start, len(self.text)), mutations))

        is_on = f"{switch_of(site.mutations[0])}.is_on(true)"
        # Only one mutation is active at a time, so a mutated branch needs no further switches.
        match site.mutations[0].change:
            case Expression(text):
                emit(f"(if {is_on} {{ {text} }} else {{ ")
                self.copy(site.span, inner)
                emit(" })")
            case Comparison(left, right, old, _):
                emit("(match (&(")
                self.copy(left, inner)
                emit("), &(")
                self.copy(right, inner)
                emit(f")) {{ (left__, right__) => {{ let result__ = *left__ {old} *right__; ")
                for mutation in site.mutations:
                    assert isinstance(mutation.change, Comparison)
                    mutated = f"*left__ {mutation.change.new} *right__"
                    emit(f"let result__ = {switch_of(mutation)}.choose(result__, {mutated}); ", [mutation])
                emit("result__ } })")
            case Body(value):
                emit(f"{{ if {is_on} {{ return {value}; }} ")
                self.copy(site.span, inner)
                emit(" }")
            case IteratorBody(item):
                # Both cases must have the same type.
                emit(f"{{ let on__ = {is_on}; Iterator::chain(Iterator::take(")
                self.copy(site.span, inner)
                emit(f", if on__ {{ 0 }} else {{ usize::MAX }}), if on__ {{ {item} }} else {{ None }}) }}")
            case Arm():
                self.copy(site.span, inner)
                emit(f" if !{is_on}")
