"""Tests of parsing, of the mutation operators, and of the rewritten code."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from .branches import Regions, branches_of, render
from .coverage_report import Reason
from .operators import Mutation, mutations_of, number_of
from .sample import HALVES, blamed, read_scope, shuffled, viable_prefix
from .schemata import Rewritten
from .syntax import Kind, SourceFile, read_crate
from .workspace import HERE, mirror


def mutations_in(code: str) -> list[Mutation]:
    return list(mutations_of(SourceFile("a.rs", code.encode())))


def operators_in(code: str) -> list[str]:
    return [mutation.operator for mutation in mutations_in(code)]


class BranchTests(unittest.TestCase):
    def test_branches_get_the_hits_of_their_regions_unless_they_cannot_run(self) -> None:
        code = "fn send() {\nif a {\n} else {\n}\nlet Ok(b) = c else {\n};\nmatch d {\nE => never(),\n} }"
        file = SourceFile("src/client/a.rs", code.encode())
        starts = [(1, 1, 50), (2, 6, 30), (3, 8, 20), (4, 2, 50), (5, 20, 0), (6, 2, 50), (8, 6, 0)]
        regions = Regions([[line, column, hits, True] for line, column, hits in starts])
        branches = list(branches_of(file, regions, [Reason(file.path, ("send",), "never()", "a reason")]))
        self.assertEqual([(branch.line, branch.hits) for branch in branches], [(2, 30), (3, 20), (5, 0)])
        summary, details = render(branches)
        self.assertEqual(summary.splitlines()[1].split(), ["src/client", "3", "1", "33.3%", "1", "1"])
        self.assertIn("send: 3 (20), 5 (0)\n", details)


class SyntaxTests(unittest.TestCase):
    def test_lines_are_classified_by_cfg_and_mutate(self) -> None:
        lines = [
            ("impl<'a, M> From<a::B> for C<'a, M> { fn from() {", Kind.SIMULATED),
            ("    #[cfg(not(madsim))]", Kind.PRODUCTION),
            ("    real();", Kind.PRODUCTION),
            ("    mutate!(mutants, call(|a, b| a,", Kind.SIMULATED),
            ("        b),", Kind.SIMULATED),
            ("        VoteTwice if x =>", Kind.MUTANT),
            ("            true);", Kind.MUTANT),
            ("    match x { #[cfg(not(madsim))]", Kind.SIMULATED),
            ("        A => 1,", Kind.PRODUCTION),
            ("        B => 2 } } }", Kind.SIMULATED),
            ('#[cfg(any(test, feature = "mutants"))] fn wrong() {}', Kind.MUTANT),
            ("#[cfg(all(test, not(madsim)))] mod tests {", Kind.TEST),
            ("    #[cfg(not(madsim))] fn helper() {} }", Kind.TEST),
            ("#[cfg(madsim)] fn simulated() {}", Kind.SIMULATED),
        ]
        file = SourceFile("a.rs", "\n".join(line for line, _ in lines).encode())
        self.assertEqual([(line, file.kind_of_line(number)) for number, (line, _) in enumerate(lines, 1)], lines)
        self.assertEqual(file.function_of_line(3), "<C as From<B>>::from")

    def test_modules_inherit_the_cfg_of_their_declaration(self) -> None:
        library = b"#[cfg(not(madsim))] mod real; #[cfg(test)] mod missing; mod both;"
        files = {"lib.rs": library, "real/mod.rs": b"mod inner;", "real/inner.rs": b"fn f() {}", "both.rs": b"fn f() {}"}
        with tempfile.TemporaryDirectory() as root:
            mirror(files, Path(root, "a/src"))
            kinds = {file.path: file.kind_of_line(1) for file in read_crate(Path(root), "a")}
        self.assertEqual(
            (len(kinds), kinds["a/src/real/inner.rs"], kinds["a/src/both.rs"]), (4, Kind.PRODUCTION, Kind.SIMULATED)
        )

    def test_submodules_of_an_explicit_path_are_beside_it(self) -> None:
        files = {"lib.rs": b'#[path = "p/other.rs"] mod p;', "p/other.rs": b"mod inner;", "p/inner.rs": b"fn f() {}"}
        with tempfile.TemporaryDirectory() as root:
            mirror(files, Path(root, "a/src"))
            self.assertIn("a/src/p/inner.rs", [file.path for file in read_crate(Path(root), "a")])


class OperatorTests(unittest.TestCase):
    def test_bodies_are_replaced_by_values_of_the_return_type(self) -> None:
        self.assertEqual(
            operators_in("fn f() -> io::Result<Option<(u8, &str)>> { g() }"),
            ["return Ok(None)", *(f"return Ok(Some(({number}, {text},)))" for number in "01" for text in ('""', '"xyzzy"'))],
        )
        self.assertEqual(operators_in("fn f() -> bool { true } fn new() -> u8 { 2 } fn g() {}"), ["return false"])

    def test_only_simulated_run_time_code_is_mutated(self) -> None:
        code = """const A: u8 = 1 + 1; const fn f() -> u8 { 1 + 1 } #[cfg(test)] fn t() { a + b; }
            fn new() { [0; 1 + 1]; #[cfg(not(madsim))] { a + b; } mutate!(m, a == b, Bug => a != b); }"""
        self.assertEqual(operators_in(code), ["== to !="])

    def test_identities_survive_unrelated_edits(self) -> None:
        code = "impl A { fn f() { a == b; c == d; } }"
        before = [mutation.id for mutation in mutations_in(code)]
        after = [mutation.id for mutation in mutations_in("fn g() { x == y; }\n" + code.replace("a == b", "x + y; a == b"))]
        self.assertEqual(before[-1], "a.rs: A::f: == to != #2")
        self.assertLess(set(before), set(after))


class SampleTests(unittest.TestCase):
    MUTATIONS = mutations_in("".join(f"fn f{number}() {{ g() }}" for number in range(400)))

    def test_halves_partition_the_mutations_and_keep_their_order_when_others_are_added(self) -> None:
        halves = [shuffled(self.MUTATIONS, 0, half) for half in HALVES]
        self.assertCountEqual(halves[0] + halves[1], self.MUTATIONS)
        self.assertAlmostEqual(len(halves[0]), 200, delta=30)
        fewer = self.MUTATIONS[::2]
        self.assertEqual(shuffled(fewer, 0, "tuning"), [mutation for mutation in halves[0] if mutation in fewer])
        self.assertNotEqual(set(shuffled(self.MUTATIONS, 1, "tuning")), set(halves[0]))

    def test_unviable_mutations_are_replaced_by_the_next_ones(self) -> None:
        unviable = {mutation.id for mutation in self.MUTATIONS[1:50]}
        self.assertEqual(viable_prefix(self.MUTATIONS, unviable, 10)[:10], self.MUTATIONS[:1] + self.MUTATIONS[50:59])
        self.assertEqual(viable_prefix(self.MUTATIONS[:50], unviable, 10), self.MUTATIONS[:1])

    def test_product_mutations_have_unique_identities(self) -> None:
        identities = [mutation.id for file in read_scope().values() for mutation in mutations_of(file)]
        self.assertGreater(len(identities), 1000)
        self.assertEqual(len(set(identities)), len(identities))


class SchemataTests(unittest.TestCase):
    PROGRAM = """
        #[derive(Default)] struct P { a: i32, b: i32 }
        fn compare(a: i32) -> bool { a + 1 < 4 && !(a == 0) }
        fn pick(a: i32) -> i32 { match a { 1 | 2 => 10, n if n > 5 => 20, _ => 30 } }
        fn fields(mut a: i32) -> i32 { a += 2; let p = P { a, b: 7, ..P::default() }; p.a * p.b }
        fn items() -> impl Iterator<Item = u8> { 3..5 }
        #[cfg(not(madsim))]
        fn main() { print!("{} {} {} {} {:?}", compare(2), pick(2), pick(5), fields(1), items().collect::<Vec<_>>()) }
    """

    def test_each_switch_activates_its_own_mutation_and_logs_when_it_would_differ(self) -> None:
        expected = {
            "none": "true 10 30 21 [3, 4]",
            "compare: return false": "false 10 30 21 [3, 4]",
            "compare: < to ==": "false 10 30 21 [3, 4]",
            "compare: < to <=": "true 10 30 21 [3, 4]",
            "compare: delete !": "false 10 30 21 [3, 4]",
            "pick: delete arm": "true 30 30 21 [3, 4]",
            "pick: guard to true": "true 10 20 21 [3, 4]",
            "pick: > to >=": "true 10 20 21 [3, 4]",
            "fields: += to -=": "true 10 30 -7 [3, 4]",
            "fields: * to +": "true 10 30 10 [3, 4]",
            "fields: delete field b": "true 10 30 0 [3, 4]",
            "items: return empty()": "true 10 30 21 []",
            "items: return once(1)": "true 10 30 21 [1]",
        }
        numbers = {name: str(number_of(f"a.rs: {name} #1")) for name in expected}
        prelude = f'extern crate self as eraft_base; #[path = "{HERE}/switch.rs"] pub mod switch;'.encode()
        with tempfile.TemporaryDirectory() as directory:
            program, log = Path(directory, "program"), Path(directory, "log")
            text = prelude + Rewritten(self.PROGRAM.encode(), mutations_in(self.PROGRAM)).text
            subprocess.run(["rustc", "--edition=2024", "--cap-lints=allow", "-o", program, "-"], input=text, check=True)
            outputs = {
                name: subprocess.check_output([program], env=os.environ | {"MUTATION": numbers[name]}, text=True)
                for name in expected
            }
            subprocess.check_output([program], env=os.environ | {"MUTATION_LOG": str(log)})
            logged = log.read_text().splitlines()
        self.assertEqual(outputs, expected)
        self.assertEqual([name for name in expected if f"main\t{numbers[name]}" not in logged], ["none", "compare: < to <="])

    def test_compiler_errors_are_attributed_to_the_mutation_that_caused_them(self) -> None:
        code = "fn f() -> T { g(a + b) } fn new() { other() }"
        file = Rewritten(code.encode(), mutations_in(code))

        def blame(text: bytes) -> list[str]:
            start = file.text.index(text)
            span = {
                "file_name": "a.rs",
                "byte_start": start,
                "byte_end": start + len(text),
                "is_primary": True,
                "expansion": None,
            }
            return [mutation.operator for mutation in blamed({"spans": [span], "children": []}, {"a.rs": file})]

        self.assertEqual(blame(b"Default::default()"), ["return Default::default()"])
        self.assertEqual(blame(b"(a) * (b)"), ["+ to *"])
        self.assertEqual(blame(b"other()"), [])
