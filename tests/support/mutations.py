"""Nearly valid input. Arbitrary bytes fail the first check of a parser, and never reach the others."""

from hypothesis import strategies as st


@st.composite
def mutated(draw, valid, pieces):
    """Bytes or text from `valid`, with one to three short parts replaced by `pieces`."""
    data = draw(valid)
    for _ in range(draw(st.integers(1, 3))):
        start = draw(st.integers(0, len(data)))
        end = start + draw(st.integers(0, 2))
        data = data[:start] + draw(pieces) + data[end:]
    return data
