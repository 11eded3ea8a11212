"""The web UI keeps the colours of health and trouble for those."""

import colorsys
import math
import re
from itertools import combinations
from pathlib import Path

import miniraft.view

STYLE = Path(miniraft.view.__file__).with_name("page").joinpath("style.css").read_text()


def test_terms_differ_clearly_and_most_from_the_next():
    """By their distance in RGB. Fills that are 20 apart look alike."""
    fills = [bytes.fromhex(colour) for colour in re.findall(r"--t\d: #(\w{6})", STYLE)]
    for scheme in (fills[:6], fills[6:]):
        for one, other in combinations(range(6), 2):
            follows = other - one in (1, 5)
            assert math.dist(scheme[one], scheme[other]) >= (75 if follows else 40), (one, other)


def test_no_term_is_green_yellow_or_red():
    colours = re.findall(r"--[ts]\d: #(\w{6})", STYLE)
    assert len(colours) == 24, "fill and stroke of six terms, in the light and the dark"
    for colour in colours:
        assert 180 <= 360 * colorsys.rgb_to_hsv(*bytes.fromhex(colour))[0] <= 290, colour
