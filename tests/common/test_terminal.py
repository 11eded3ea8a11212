"""Text for a terminal."""

import pytest

from miniraft.common.terminal import align_columns, printable


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("", ""),
        ("größe 大 \\n", "größe 大 \\n"),
        ("größe\n\x1b[2J", "größe\\n\\x1b[2J"),
        ("a\u202eb\udcff", "a\\u202eb\\udcff"),
    ],
)
def test_only_characters_that_could_control_a_terminal_are_escaped(text, shown):
    assert printable(text) == shown


def test_a_column_is_as_wide_as_its_longest_cell_and_no_line_ends_in_spaces():
    rows = [("NAME", "COUNT", "NOTE"), ("a-long-name", 7, ""), ("b", 1234567, "x")]
    assert align_columns(rows, gap=2) == [
        "NAME         COUNT    NOTE",
        "a-long-name  7",
        "b            1234567  x",
    ]
    assert align_columns([], gap=2) == []
