"""A learner who makes a random slip at each step of a lesson, and otherwise does what the web UI says."""

import random
import re

from tests.support.local_cluster import hello_of
from tests.support.waiting import until

MOST_MOVES = 300
WAIT_SECONDS = 150  # longer than the web UI waits before it calls a result overdue

# What the lesson's card asks for: a line to type, a button to press, or neither while one has to wait.
_READ = """() => {
    const all = (selector) => [...document.querySelectorAll(selector)].filter((one) => one.checkVisibility());
    const text = (selector) => all(selector)[0]?.textContent ?? "";
    const place = all("#guide .repair").length ? "#guide .repair" : ".step";
    const isWaiting = all(`${place}:is(.running, .done, .failed) .expected`).length > 0;
    const button = "#guide .do[aria-disabled=false]";
    const isOver = /^(Next: |Finish)/.test(text(button));
    return {
        step: isOver ? "over" : (all(".step.next")[0]?.dataset.index ?? ""),
        line: isWaiting ? "" : text(`${place} .line code`),
        others: all(`${place} .otherwise code`).map((one) => one.textContent),
        button: text(button) && button,
        label: text(button),
        leavesNoTrace: all(`${place} .typed-it`).length > 0,
        expected: text(`${place} .expected`),
        otherAdvice: all(".dots").length ? text("#why") + text("#advice") + text("#no-introduction") : "",
    };
}"""
# In one go, so that a button whose meaning has just changed is not pressed.
_PRESS = """([selector, label]) => {
    const button = [...document.querySelectorAll(selector)].find((one) => one.checkVisibility());
    return button?.textContent === label && (button.click(), true);
}"""
# Each text that tells of an election, with the term that it names
_STORIES = """() => {
    const told = (...parts) => parts.map((part) => part?.textContent ?? "").join(" ");
    return [
        told(...document.querySelectorAll(".step.seen :is(.result, .why), .taught:has(.step.seen) #told")),
        document.body.matches(".taught") ? "" : told(...document.querySelectorAll("#leads, #why")),
    ];
}"""
# What only one reason for an election may make the web UI say
TELLTALES = {
    "timeout": "timer runs out|timer ran out",
    "disconnected": r"connection close|connections of n\d closed",
    "transfer": "to take over",
}
_FAILURES = ("kill", "stop", "pause")
_SHOWN_RUNNING = """() => [...document.querySelectorAll("[data-node]:not(.down, .paused, .unknown)")]
    .map((node) => node.dataset.node)"""


def check_stories(page):
    """Compares what the web UI says of each election with its winner's record. Returns the reasons told."""
    stories = page.evaluate(_STORIES)
    records = hello_of(page.url)["records"]
    reported = {record["term"]: record["why"] for record in records if record.get("role") == "leader"}
    all_told = set()
    for story in stories:
        told = {why for why, telltale in TELLTALES.items() if re.search(telltale, story)}
        if term := re.search(r"(?:leads in|This is) term (\d+)", story):
            assert told <= {reported.get(int(term[1]))}, f"{story}\nbut the members report {reported}"
            all_told |= told
    return all_told


class CarelessLearner:
    """Types the lines that are shown if `types` is set, and otherwise presses the buttons."""

    def __init__(self, page, terminal, seed, *, types):
        self.page, self.terminal, self.types = page, terminal, types
        self.story = []
        self._random = random.Random(seed)
        self._commands = hello_of(page.url)["commands"]

    def follow(self, title):
        """Goes from the choice of a lesson to its end. Returns the steps at which it has slipped."""
        self.page.locator("#scenario").select_option(label=title)
        slipped = set()
        for _ in range(MOST_MOVES):
            asked = until(self._next_request, self._report, WAIT_SECONDS)
            check_stories(self.page)
            step = asked["step"]
            if step == "over":
                return slipped
            # A slip comes before the step's first move, or right after it. A cover or a result has no step.
            is_due = step and step not in slipped
            if is_due and self._random.random() < 0.6:
                slipped.add(step)
                self._slip()
                continue
            self._move(asked)
            restarts = sum("Restart scenario" in line for line in self.story)
            assert restarts <= len(slipped), f"it has to begin again without a slip\n{self._report()}"
            if is_due:
                slipped.add(step)
                self._slip()
        raise AssertionError(f"the lesson goes round in circles\n{self._report()}")

    def _read(self):
        asked = self.page.evaluate(_READ)
        assert "docker compose" not in asked["otherAdvice"], self._report()
        return asked

    def _next_request(self):
        asked = self._read()
        return (asked["button"] or self._is_typed(asked) or asked["step"] == "over") and asked

    def _is_typed(self, asked):
        # Whether two commands in one line beat an election timeout would depend on the machine's speed.
        return bool(asked["line"]) and (self.types or not asked["button"]) and " && " not in asked["line"]

    def _move(self, asked):
        if not self._is_typed(asked):
            if self.page.evaluate(_PRESS, [asked["button"], asked["label"]]):
                self.story.append(f"{asked['step']}: presses {asked['label']!r}")
            return
        result = self._type(asked["line"])
        if asked["leavesNoTrace"]:
            self._check_expected(asked["expected"], result)
            self.page.evaluate(_PRESS, [".typed-it button", "I typed it"])
            return
        if result and result.returncode and asked["others"]:
            result = self._type(asked["others"][0])
        if not result or result.returncode == 0:
            until(lambda: self._read() != asked, self._report, WAIT_SECONDS)

    def _type(self, line):
        result = self.terminal.type(line)
        self.story.append(f"types {line!r}{', which fails' if result and result.returncode else ''}")
        return result

    def _check_expected(self, expected, result):
        """The web UI does not see this answer, so only the learner can tell whether it has told the truth."""
        if value := re.match(r"Expected: ([a-z]+)\b", expected):
            assert result.stdout.split()[1:] == [value[1]], f"{expected}, but {result}\n{self._report()}"
        elif re.match("Expected: (No OK|No answer|It fails)", expected):
            assert result.returncode != 0, f"{expected}, but {result}\n{self._report()}"

    def _slip(self):
        name, state = self._random.choice(sorted(self.terminal.states().items()))
        wrong = {"running": _FAILURES, "paused": ("kill", "resume"), "down": ("restart",)}[state]
        slip = self._random.choice((*wrong, *wrong, "partition", "heal", "reload", "skip"))
        asked = re.search(rf" ({'|'.join(_FAILURES)}) (n\d)$", self._read()["line"])
        if asked and self._random.random() < 0.5:
            slip = self._random.choice([other for other in _FAILURES if other != asked[1]])
            name = asked[2]
        is_button_at_work = bool(self.story) and "presses" in self.story[-1]
        self.story.append(f"SLIP: {slip}")
        if slip == "reload":
            self._reload()
        elif slip == "skip":
            # Only the introduction can skip a step, and skipping its last one would leave it.
            self.page.evaluate(_PRESS, ["#guide:has(.dots :disabled) .right > :last-child", "skip"])
        else:
            result = self._type(self._commands[slip].replace("{name}", name).replace("{groups}", name))
            if slip in ("partition", "heal") and result.returncode == 0 and not is_button_at_work:
                self._wait_for_network(name if slip == "partition" else "")
        until(self._is_shown, self._report, WAIT_SECONDS)

    def _reload(self):
        chosen = self.page.locator("#scenario").input_value()
        step = self.page.locator(".step")
        reached = int(step.get_attribute("data-index"))
        self.page.reload()
        self.page.locator("[data-node]").first.wait_for(state="attached")
        assert self.page.locator("#scenario").input_value() == chosen
        assert int(step.get_attribute("data-index")) >= reached, self._report()

    def _wait_for_network(self, alone):
        """Compose's viewer may learn of a change after the command has ended, from the members that run."""

        def is_drawn():
            words = self.page.locator("#picture-words").text_content()
            return f" {alone}: 1 of" in words if alone else "split" not in words

        if set(self.terminal.states().values()) == {"running"}:
            until(is_drawn, self._report, WAIT_SECONDS)

    def _is_shown(self):
        """A learner reads on once the picture has caught up with the cluster."""
        running = [name for name, state in self.terminal.states().items() if state == "running"]
        cuts = [record for record in hello_of(self.page.url)["records"] if record["kind"] == "cuts"]
        is_cut = bool(cuts and cuts[-1]["links"])
        is_cut_shown = self.page.locator("#heal").get_attribute("hidden") is None
        return sorted(self.page.evaluate(_SHOWN_RUNNING)) == sorted(running) and is_cut_shown == is_cut

    def _report(self):
        shown = (self.page.locator(part).inner_text() for part in ("header", "section.guide"))
        return "\n".join((*self.story[-40:], str(self.terminal.states()), *shown))
