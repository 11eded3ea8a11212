"""The web UI keeps the colours of health and trouble for those."""

import colorsys
import re
from pathlib import Path

import miniraft.view


def test_no_term_is_green_yellow_or_red():
    style = Path(miniraft.view.__file__).with_name("page").joinpath("style.css").read_text()
    colours = re.findall(r"--[ts]\d: #(\w{6})", style)
    assert len(colours) == 24, "fill and stroke of six terms, in the light and the dark"
    for colour in colours:
        assert 180 <= 360 * colorsys.rgb_to_hsv(*bytes.fromhex(colour))[0] <= 290, colour
