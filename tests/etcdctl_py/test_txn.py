"""txn: its language and its answers, against the real etcdctl."""

import random
import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdctl_py.commands.txn import parse_compare, parse_operation, split_words
from miniraft.cli.failure import CommandError
from miniraft.common.gotext import quote, unquote
from tests.support.etcdctl import run_ours, run_real
from tests.support.mutations import mutated

FORMATS = ("simple", "json", "fields", "protobuf")

FULL_TXN = """\
val("k") = "v"
ver("k") > "0"
create("k") != "1"
mod("k") < "99999"

put a 1 --prev-kv
get k
get nothing
del b --prev-kv

put c 1

"""


def text(*lines):
    return "".join(line + "\n" for line in lines).encode("utf-8", "surrogateescape")


@pytest.mark.parametrize("output", FORMATS)
def test_both_branches_in_every_format(servers, output):
    servers.prepare("put", "k", "v")  # the comparisons below look at it too
    servers.prepare("put", "b", "old")
    servers.compare("txn", "-w", output, stdin=FULL_TXN.encode())
    servers.compare("txn", "-w", output, stdin=FULL_TXN.replace('= "v"', '= "other"').encode())
    servers.compare("txn", "-w", output, stdin=b"\n\n\n")
    servers.compare("txn", "-w", output, "--hex", stdin=FULL_TXN.encode())


def test_interactive_prompts(servers):
    servers.compare("txn", "-i", stdin=FULL_TXN.encode())
    servers.compare("txn", "--interactive=true", stdin=b"\n\n\n")


COMPARES = [
    "val(`k`) = `v`",
    'val( "k") = "v"',
    'val("k" ) = "v"',
    'val("k")  =   "v"',
    'val("k") =\t"v"',
    'val("k")= "v"',
    'val("k") ="v"',
    'val("k") = v',
    'val("k") = ',
    'val("k") "v"',
    'val("k")',
    "val",
    "val(",
    "(",
    'val(k) = "v"',
    "val('k') = 'v'",
    'val("k") = "\\q"',
    'val("\\x6b") = "\\u0076"',
    'VAL("k") = "v"',
    'val ("k") = "v"',
    'modify("k") > "0"',
    'foo("k") = "v"',
    'ver("k") = "v"',
    'ver("k") = "-1"',
    'ver("k") = "0x1"',
    'ver("k") = "99999999999999999999"',
    'c("k") > "0"',
    'm("k") > "0"',
    'value("k") = "v"',
    'version("k") > "0"',
    'val("") = ""',
    'val("k"x) = "v"',
    'val("k")) = "v"',
    '\t val("k") = "v" \r',
]


@pytest.mark.parametrize("line", COMPARES)
def test_comparisons_are_parsed_alike(servers, line):
    servers.compare("txn", stdin=text(line, "", "get k", "", "", ""))


OPERATIONS = [
    'put q a"b',
    "put q ''",
    'put q ""',
    "put q '",
    'put q "',
    'put q "a',
    "put q a'",
    'put q "\\x41\\u00e9\\n\\t\\101\\\\ \\""',
    'put q "\\q"',
    'put q "\\\'"',
    'put q "\\ud800"',
    "put q `a`",
    "put q --lease=0 v",
    "put q --lease zz v",
    "put -- q -v",
    'put q "-v"',
    'put q "--prev-kv"',
    "put q",
    "put",
    "get",
    "del",
    "get q z",
    "get q --prefix --limit=1",
    "get q --keys-only",
    "get q --print-value-only",
    "get q --count-only",
    "get q -w json",
    "get q --hex",
    "get q --rev 99999",
    "get --prefix --from-key q",
    "del q --prefix --prev-kv",
    "put q --nope 1",
    "put q 1 --ignore-value",
    "put q --ignore-value",
    "PUT q x",
    "ge q",
    "p q 1",
    "d q",
    "gett q",
    "'' q",
    "compaction 1",
    "\t put  q\t tab ",
    "put q aé\u2028",
]


@pytest.mark.parametrize("line", OPERATIONS)
def test_operations_are_parsed_alike(servers, line):
    servers.compare("txn", stdin=text("", line, "get q", "", "", ""))


@pytest.mark.parametrize("given", [b"", b"\n", b"\n\n", b"\n\nput a 1", b"\nput a 1\n", b'val("k") = "v"'])
def test_input_that_ends_early(servers, given):
    assert servers.compare("txn", stdin=given).code == 3


def test_server_errors(servers):
    servers.compare("txn", stdin=text("", "put a 1", "put a 2", "", "", ""))
    servers.compare("txn", stdin=text("", "put '' 1", "", "", ""))
    servers.compare("txn", stdin=text("", *(f"put k{index} x" for index in range(129)), "", "", ""))
    servers.compare("txn", "argument", stdin=b"\n\n\n")


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("line", "message"),
    [('val("k") ~ "v"', "unknown operator ~"), ('mod("k") == "1"', "unknown operator ==")],
)
def test_input_that_makes_etcdctl_panic_is_explained(server, line, message):
    ours = run_ours("--endpoints", server, "txn", stdin=text(line, "", "", "", ""))
    assert ours.code == 3
    assert message in ours.last_error


@pytest.mark.parametrize(
    "line",
    [
        "put q 'a b'c",
        'put q "a b"c',
        'put q x"a b"',
        "put q `a b`",
        "put q 'it''s'",
        "put q b c d",
        "get a b c",
    ],
)
def test_an_operation_of_which_etcdctl_drops_a_part_is_refused(line):
    with pytest.raises(CommandError, match="argument"):
        parse_operation(line)


def test_a_comparison_of_which_etcdctl_drops_a_part_is_refused():
    with pytest.raises(CommandError, match="text after the value"):
        parse_compare('mod("a") = "0" && mod("b") = "0"')


@pytest.mark.parametrize(
    ("parse", "form"), [(parse_operation, 'put k "{}"'), (parse_compare, 'val("k") = "{}"')]
)
def test_a_long_quoted_value_takes_little_memory(parse, form):
    line = form.format("x" * 1_000_000)
    tracemalloc.start()
    try:
        parse(line)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 10 * len(line)


@pytest.mark.real_time
def test_a_lease_can_be_compared(server):
    run_ours("--endpoints", server, "put", "unleased", "x")
    ours = run_ours("--endpoints", server, "txn", stdin=text('lease("unleased") = "0"', "", "", "", "", ""))
    assert ours.out == b"SUCCESS\n"
    assert parse_compare('lease("k") = "7b"').lease == 123
    decimal = run_ours(
        "--endpoints", server, "txn", stdin=text('lease("k") = "7587883297541386753"', "", "", "")
    )
    assert decimal.code == 3
    assert "is not a lease id, which is hexadecimal" in decimal.error_text


# --- properties ---


@given(st.binary())
def test_quoting_round_trips(value):
    assert unquote(quote(value)).encode("utf-8", "surrogateescape") == value


@given(st.lists(st.binary(min_size=1)))
def test_quoted_words_are_split_where_they_were_joined(words):
    line = " ".join(quote(word) for word in words)
    assert [word.encode("utf-8", "surrogateescape") for word in split_words(line)] == words


@given(st.binary(min_size=1), st.sampled_from(["=", "!=", "<", ">"]), st.binary())
def test_any_key_and_value_can_be_compared(key, operator, value):
    compare = parse_compare(f"val({quote(key)}) {operator} {quote(value)}")
    assert (compare.key, compare.value) == (key, value)


VALID_LINES = st.sampled_from(
    [
        'mod("key") > "10"',
        'val("k\\x00") != `raw`',
        'lease("key") = "7b"',
        "put key 'a b' --lease=7b --prev-kv",
        'get "key" end --rev 3 --sort-by=KEY',
        "del key --prefix",
    ]
)


@pytest.mark.real_time
@settings(max_examples=300)
@given(mutated(VALID_LINES, st.sampled_from(" \"'`\\()-=09") | st.text(max_size=3)))
def test_no_line_crashes_the_parsers(line):
    for parse in (parse_compare, parse_operation):
        try:
            parse(line)
        except CommandError as error:
            code = error.code
        else:
            code = 0
        assert code in {0, 3, 4, 128}


@pytest.mark.programs
def test_quoting_matches_go(server):
    """`-w fields` shows values through Go's %q."""
    generator = random.Random(20)
    values = [generator.randbytes(generator.randint(1, 12)) for _ in range(300)]
    for index, value in enumerate(values):
        run_ours("--endpoints", server, "put", f"quoted/{index:03}", stdin=value)
    shown = run_real("--endpoints", server, "get", "quoted/", "--prefix", "-w", "fields").out
    lines = [line for line in shown.splitlines() if line.startswith(b'"Value" : ')]
    assert lines == [b'"Value" : ' + quote(value).encode() for value in values]


def test_random_lines_are_split_alike(servers):
    """Puts a hundred keys made of quotes, spaces and letters in one txn, and compares the stored keys."""
    generator = random.Random(20)
    lines = []
    while len(lines) < 100:
        line = "".join(generator.choices("ab \t'\"\\nx-", k=generator.randint(1, 12)))
        try:
            words = split_words(f"get {line}")
        except Exception:  # noqa: BLE001 (an escape both refuse; tested elsewhere)
            continue
        if len(words) == 2 and words[1] and not words[1].startswith("-"):
            lines.append(line)
    keys = [split_words(f"get {line}")[1] for line in lines]
    unique = dict(zip(keys, lines, strict=True))
    given_lines = text("", *(f"put {line} ''" for line in unique.values()), "", "", "")
    servers.compare("del", "", "--prefix")
    servers.compare("txn", stdin=given_lines)
    servers.compare("get", "", "--prefix")
