"""Goes through the web UI's introduction unattended, and checks that its picture shows what its text says."""

import re


def run_introduction(page, look=lambda _step, _when: None):
    """Goes from the offer to the end. Returns what each screen, by its title, says after its action.

    Calls `look` with the step's number and "before" or "after" its action; in the slow motion of an
    election also with "silence" and "candidate".
    """
    button, result = page.locator("#guide .do"), page.locator("#guide .result")
    said, label = {}, ""
    button.filter(has_text="Start the introduction").click()
    while not label.startswith("Next: "):
        title, step = page.locator("#guide h3").inner_text(), len(said) + 1
        _wait_for(page, _READY_OR_PREPARING)
        look(step, "before")
        _wait_for(page, _PRESSED_OR_SEEN)
        if title == "The leader fails":
            for when, selector in (("silence", ".timer.runs-down"), ("candidate", ".request")):
                _wait_for(page, f"document.querySelector('#stage {selector}') || {_SEEN}")
                look(step, when)
        _wait_for(page, _SEEN)
        look(step, "after")
        said[title], label = result.inner_text(), button.inner_text()
        button.click()
    return said


_SEEN = "part('.step.seen')"
# Presses what the web UI offers to prepare a screen.
_READY_OR_PREPARING = """
    part(".repair").checkVisibility() ? part(".do").click() : part(".do").ariaDisabled === "false"
"""
_PRESSED_OR_SEEN = f"""
    {_SEEN} || (({_READY_OR_PREPARING}) && (part(".do").click(), true))
"""


def _wait_for(page, condition):
    """`part` is an element of the introduction's card. Fails if the card reports a failure."""
    script = f"""() => {{
        const part = (selector) => document.querySelector(`#guide ${{selector}}`);
        return part("> .bad").textContent || ({condition});
    }}"""
    page.wait_for_function(script, polling=100)
    assert page.locator("#guide > .bad").text_content() == ""


_SHOWN = """() => {
    const all = (selector) => [...document.querySelectorAll(selector)].filter((one) => one.checkVisibility());
    const text = (selector) => all(selector).map((one) => one.innerText ?? one.textContent).join(" ");
    const rows = (card) => [...card.querySelectorAll("g")].map((row) => [row.textContent, row.classList[0]]);
    const box = (selector) => document.querySelector(selector).getBoundingClientRect();
    const isInView = ({ top, bottom }) => top >= -1 && bottom <= innerHeight + 1;
    const isOnAMember = (label) => all("#picture .body").some((body) => {
        const [box, circle] = [label, body].map((one) => one.getBoundingClientRect());
        const [x, y] = [circle.x + circle.width / 2, circle.y + circle.height / 2];
        const gaps = [Math.max(box.left - x, 0, x - box.right), Math.max(box.top - y, 0, y - box.bottom)];
        return Math.hypot(...gaps) < circle.width / 2;
    });
    return {
        copies: Object.fromEntries(all("[data-copy]").map((card) => [card.dataset.copy, rows(card)])),
        answers: Object.fromEntries(all("[data-answer]").map((tag) => [tag.dataset.answer, tag.textContent])),
        roles: Object.fromEntries(all("[data-node]").map((node) => [node.dataset.node, node.classList[1]])),
        below: text("#why, #told, #way, #answers").replace(/\\s+/g, " ").trim(),
        seats: text("#majority").replace(/\\s+/g, " "),
        sizes: text("#sizes").replace(/\\s+/g, " "),
        covered: all("#picture :is(.copy, .answer, .sum) > rect").filter(isOnAMember).length,
        isResultCovered: box("#guide .result").bottom > box("#guide .buttons").top + 1,
        votes: text(".ballot title, .ballot text"),
        stage: box("#stage").toJSON(),
        isInView: isInView(box("#stage")) && isInView(box("#guide .do"))
            && (innerWidth > 900 || box("#stage").bottom <= box("#guide .do").top),
    };
}"""
# Notes what is drawn without being in the legend, and each stage of the election.
_WATCH = """() => {
    const MARKS = {
        copy: ".copy", changed: ".changed", behind: ".behind", timer: ".timer", follows: ".follows",
        link: ".link", rift: ".rift", request: ".request", vote: ".ballot", tally: ".tally",
        "pre-vote": ".vote.pre", lost: ".lost", heartbeat: ".heartbeat", entry: ".entry",
        other: ".flight:not(.heartbeat, .entry)",
    };
    const watched = { unexplained: new Set(), election: new Set() };
    new MutationObserver(() => {
        if (!document.body.classList.contains("taught")) return;
        for (const [mark, selector] of Object.entries(MARKS)) {
            const isExplained = document.querySelector(`li[data-mark=${mark}]:not([hidden])`);
            if (document.querySelector(`#stage ${selector}`) && !isExplained) watched.unexplained.add(mark);
        }
        const passed = document.querySelectorAll("#told .passed").length;
        const asks = document.querySelector("#stage .request") ? " asks" : "";
        if (passed) watched.election.add(`${passed}${asks}`);
    }).observe(document.querySelector(".picture"), { childList: true, subtree: true });
    return watched;
}"""


def check_introduction(page):
    """Like `run_introduction`, on a cluster that has not had it before."""
    before, after = {}, {}

    def look(step, when):
        page.evaluate("() => new Promise((done) => { requestAnimationFrame(done); setTimeout(done, 1500); })")
        {"before": before, "after": after}.get(when, {})[step] = page.evaluate(_SHOWN)

    watched = page.evaluate_handle(_WATCH)
    said = run_introduction(page, look)
    assert watched.evaluate("({ unexplained }) => [...unexplained]") == []
    for step, shown in before.items():
        assert (shown["below"], shown["answers"], shown["votes"]) == ("", {}, ""), f"step {step} starts clean"
    for step, shown in (*before.items(), *after.items()):
        assert shown["isInView"], f"the picture and the button of step {step}"
        assert not shown["isResultCovered"], f"the buttons cover the result of step {step}"
        assert not shown["covered"], f"a label covers a member in step {step}"
    if page.viewport_size["width"] > 900:
        assert all(shown["stage"] == before[1]["stage"] for shown in (*before.values(), *after.values()))
    _check_copies(before, after)
    _check_refusals(before, after)

    stages = watched.evaluate("({ election }) => [...election]")
    assert [stage for stage in stages if stage != "3"] == ["1", "3 asks", "4"], "in slow motion"
    old, new = _named(before[3], "leader"), _named(after[3], "leader")
    assert re.search(f"{old} falls silent {new}'s timer runs out .* votes for {new}$", after[3]["below"])
    assert "✓" in after[3]["votes"]
    assert "2 of 3 have it: committed" in after[4]["below"]
    for shown, majority in ((before[9], 2), (after[9], 3)):
        assert re.fullmatch(rf"a majority needs {majority}( n\d){{{majority}}} 1 spare n\d", shown["seats"])
    for step, words in ((4, "a majority needs 2"), (5, "needs 2, has only 1"), (10, "needs 3, has only 2")):
        assert re.fullmatch(rf"{words} .* no spare ✕ n\d", after[step]["seats"])
    for shown, size, majority in ((before[11], 4, 3), (after[11], 3, 2)):
        row = rf"{size} members your cluster( n\d)+ a majority needs {majority} n\d can lose 1"
        assert re.search(row, shown["sizes"])
        assert shown["sizes"].endswith("5 members a majority needs 3 can lose 2")
    return said


def _named(shown, role):
    (name,) = (name for name, its in shown["roles"].items() if its == role)
    return name


def _rows(shown, row):
    return {name: tuple(rows[row]) for name, rows in shown["copies"].items()}


def _check_copies(before, after):
    three = list(before[1]["roles"])
    assert _rows(before[1], 0) == dict.fromkeys(three, ("city: not set", "unset"))
    assert _rows(after[1], 0) == dict.fromkeys(three, ("city = Oslo", "changed"))
    index = re.search(r"appends entry (\d+)", after[2]["below"])[1]
    assert _rows(after[2], 1) == dict.fromkeys(three, (f"#{index} drink = tea", "changed"))
    paused = _named(before[4], "paused")
    behind = {paused: ("city = Oslo", "behind")}
    assert _rows(after[4], 0) == dict.fromkeys(three, ("city = Lima", "changed")) | behind
    unchanged = dict.fromkeys(three, ("city = Lima", "same"))
    assert _rows(after[5], 0) == unchanged | behind
    assert _rows(after[6], 0) == unchanged | {paused: ("city = Lima", "changed")}
    alone = _named(before[7], "leader")
    milk = ("drink = milk", "changed")
    assert _rows(after[7], 1) == dict.fromkeys(three, milk) | {alone: ("drink = tea", "behind")}
    assert _rows(after[8], 1) == dict.fromkeys(three, ("drink = milk", "same")) | {alone: milk}
    assert [_rows(after[9], 1)[name] for name in after[9]["roles"] if name not in three] == [milk]


def _check_refusals(before, after):
    for step in (5, 10):
        ((name, answer),) = after[step]["answers"].items()
        assert (answer, after[step]["below"]) == ("✗ refused", f"put city = Rome sent to {name}: ✗ no leader")
    assert after[7]["answers"] == {
        _named(before[7], "leader"): "✗ refused",
        _named(after[7], "leader"): "✓ OK",
    }
