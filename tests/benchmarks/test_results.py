"""Medians, confidence intervals and ratios, and their presentation as table and SVG."""

import math
import random
from xml.etree import ElementTree as ET

import pytest

from benchmarks.measure import Sample
from benchmarks.plot import plot
from benchmarks.results import Results, efficiency, ratios, speed, spread
from benchmarks.table import markdown

SVG = "{http://www.w3.org/2000/svg}"


def sample(per_second, cpu_us=100.0, errors=0, other_load=0.01):
    return Sample(per_second, errors, 1.0, 2.0, cpu_us, 0.5, other_load)


def rounds(*pairs, **values):
    return [{"miniraft": sample(ours, **values), "etcd": sample(theirs)} for ours, theirs in pairs]


def test_the_interval_depends_on_the_number_of_rounds():
    assert spread([3.0]) == (3.0, 3.0, 3.0, False)
    assert spread([4.0, 1.0, 2.0, 3.0]) == (2.5, 1.0, 4.0, False)
    assert spread([5.0, 1.0, 2.0, 3.0, 4.0]) == (3.0, 1.0, 5.0, True)
    assert spread([float(n) for n in range(9)]) == (4.0, 1.0, 7.0, True)


@pytest.mark.parametrize("count", [5, 9, 20])
def test_the_interval_has_the_promised_confidence(count):
    chance = random.Random(count)
    found = [spread([chance.lognormvariate(0, 1) for _ in range(count)]) for _ in range(2000)]
    assert sum(spread.low <= 1 <= spread.high for spread in found) > 0.9 * 2000 - 40


def test_ratios_are_calculated_within_a_round():
    # The machine became ten times slower, but the ratio stayed the same.
    assert ratios(rounds((2000, 1000), (200, 100)), speed) == [2, 2]
    assert ratios(rounds((1, 1), cpu_us=50.0), efficiency) == [2]


def test_rounds_without_both_systems_or_without_success_have_no_ratio():
    assert ratios([{"miniraft": sample(5)}, *rounds((0, 10), (10, 10))], speed) == [1]
    assert ratios(rounds((1, 1), cpu_us=0.0), efficiency) == []


def test_results_as_json():
    results = Results(
        "two machines", {"put": rounds((3, 2))}, {"memory, MB": [{"miniraft": 1.0, "etcd": 2.0}]}
    )
    assert Results.from_json(results.to_json()) == results
    with pytest.raises(ValueError, match="not a file written by --json"):
        Results.from_json('{"loads": {"put": 3}}')


def test_the_table_has_ratios_errors_and_a_noise_warning():
    results = Results("two machines", {"put": rounds(*[(3000, 2000)] * 5, errors=7, other_load=0.4)})
    results.costs = {"memory, MB": [{"miniraft": 100.0, "etcd": 250.0}]}
    text = markdown(results)
    assert "| put | 3,000 / 2,000 | **1.50** (1.50–1.50) | 100 / 100 | 1.00 (1.00–1.00) |" in text
    assert "| 35 / 0 |" in text
    assert "| memory, MB | 100 / 250 | 2.50 |" in text
    assert "maximum 40%" in text
    assert "trust CPU time" in text


def test_the_table_of_a_single_system():
    text = markdown(Results("", {"put": [{"miniraft": sample(3000)}]}))
    assert "| put | 3,000 |  | 100 |" in text


def test_an_earlier_commit_has_tables_of_its_own():
    samples = {"8ce5d93": sample(4000), "miniraft": sample(3000), "etcd": sample(2000)}
    results = Results(
        "", {"put": [samples]}, {"memory, MB": [{"8ce5d93": 5.0, "miniraft": 10.0, "etcd": 40.0}]}
    )
    beside_etcd, beside_commit = markdown(results).split("Compared with 8ce5d93:")
    assert "| put | 3,000 / 2,000 | 1.50 |" in beside_etcd
    assert "| memory, MB | 10 / 40 | 4.00 |" in beside_etcd
    assert "| put | 3,000 / 4,000 | 0.75 |" in beside_commit
    assert "| memory, MB | 10 / 5 | 0.50 |" in beside_commit
    assert ">miniraft compared with etcd<" in plot(results)
    del samples["etcd"], results.costs["memory, MB"]
    assert ">miniraft compared with 8ce5d93<" in plot(results)
    assert ">0.75<" in plot(results)


def test_too_few_rounds_are_not_significant():
    assert "**" not in markdown(Results("", {"put": rounds(*[(3000, 2000)] * 4)}))


def test_the_plot():
    results = Results(
        "A & B",
        {
            "put, 1 client": rounds((500, 1000)),
            "put, 16 clients": rounds((4000, 1000)),
            "events <all>": rounds((1000, 1000)),
        },
    )
    picture = ET.fromstring(plot(results))
    texts = [text.text for text in picture.iter(f"{SVG}text")]
    assert texts.count("put") == 1
    assert {"1 client", "16 clients", "events <all>", "0.50", "4.00", "1.00"} <= set(texts)
    assert picture.find(f"{SVG}title").text == "A & B"

    def bars(kind):
        """Returns the start and the end of all bars of a kind, without the one in the legend."""
        paths = [path.get("d") for path in picture.iter(f"{SVG}path") if path.get("class") == kind]
        return [(float(d[1:].split()[0]), float(d.split("H")[1].split("v")[0])) for d in paths[1:]]

    (parity, half), _ = bars("less")
    ((same, four),) = bars("more")
    assert parity == same
    assert half < parity < four
    assert math.isclose(2 * (parity - half), four - parity, abs_tol=0.2), "the scale is logarithmic"


def test_a_plot_needs_two_systems():
    with pytest.raises(ValueError, match="both systems"):
        plot(Results("", {"put": [{"miniraft": sample(1)}]}))
