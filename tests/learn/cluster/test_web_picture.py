"""The web UI's picture on a real cluster: timers, writes, partitions, and members that come and go."""

import contextlib
import re
import subprocess
import time

import pytest

from miniraft.client import Client, prefix
from tests.support.browser import open_panels, running_browser, wait_for_text
from tests.support.free_ports import free_ports
from tests.support.local_cluster import hello_of, miniraft, running, status
from tests.support.scenarios import open_step, prepare_scenario, press_step, result_of, run_step, titles

pytestmark = pytest.mark.programs

PATIENCE_MS = 90_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    words = ("--nodes", "3", "--no-tls", "--base-port", str(free_ports(11)[0] + 1))
    with running(tmp_path_factory.mktemp("picture"), *words) as cluster:
        cluster.url = cluster.wait_for("^web url=").partition("=")[2]
        cluster.wait_for("^ready ")
        yield cluster
        assert cluster.stop() == 0


@pytest.fixture(scope="module")
def browser():
    with running_browser() as browser:
        yield browser


@contextlib.contextmanager
def opened(cluster, browser, **options):
    """The web UI, once all members are up and connected."""
    options = {"viewport": {"width": 1300, "height": 800}, "reduced_motion": "reduce"} | options
    with contextlib.closing(browser.new_page(**options)) as page:
        page.set_default_timeout(PATIENCE_MS)
        errors = []
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto(cluster.url)
        open_panels(page)
        prepare_scenario(page, "Kill the leader", start=False)
        yield page
        assert errors == []


@pytest.fixture
def page(cluster, browser):
    with opened(cluster, browser) as page:
        yield page


def leader(page):
    return wait_for_text(page, "#leads", "leads in term").split()[0]


def centre(page, name):
    page.locator("#stage").scroll_into_view_if_needed()
    script = """(name) => {
        const body = document.querySelector(`[data-node=${name}] .body`);
        const { x, y, width, height } = body.getBoundingClientRect();
        return [x + width / 2, y + height / 2];
    }"""
    return page.evaluate(script, name)


def line_below_the_top_member(page, *, whole):
    """From the left of the triangle to its right, or only to its middle."""
    (middle, top), (right, bottom), (left, _) = (centre(page, name) for name in ("n1", "n2", "n3"))
    return [(x, (top + bottom) / 2) for x in (left, (left + middle) / 2, right if whole else middle)]


def drag(page, line):
    page.mouse.move(*line[0])
    page.mouse.down()
    for point in line[1:]:
        page.mouse.move(*point)
    page.mouse.up()


def put(page, key, value="1", member="any"):
    """Puts until it is acknowledged: a busy machine may cause an election."""
    page.locator("#key").fill(key)
    page.locator("#value").fill(value)
    page.locator("#target").select_option(member)
    for _ in range(5):
        page.locator("#put").click()
        if page.locator("#answers li").first.locator("b").inner_text() == "✓ OK":
            return
    pytest.fail(page.locator("#answers").inner_text())


def test_a_line_splits_the_cluster_and_each_side_shows_its_sum(page):
    drag(page, line_below_the_top_member(page, whole=True))
    wait_for_text(page, "#picture-words", "n1: 1 of 3, needs 2.")
    assert sorted(page.locator("#picture .sum").all_text_contents()) == ["1 of 3, needs 2", "2 of 3, needs 2"]
    wait_for_text(page, "#quorum-words", "alive 3/3, split 2 + 1, quorum 2, can lose 0")
    page.locator("[data-timer=n1].runs-down").wait_for(state="attached")
    page.locator("#lanes .split").wait_for(state="attached")
    page.locator("#heal").click()
    wait_for_text(page, "#quorum-words", "alive 3/3, quorum 2, can lose 1")
    assert page.locator("#picture .sum").count() == 0


def test_a_short_line_cuts_one_link_and_a_click_fixes_it(page):
    drag(page, line_below_the_top_member(page, whole=False))
    wait_for_text(page, "#picture-words", "The link between n1 and n3 is cut.")
    assert page.locator("#picture .cut").count() == 1
    assert page.locator("#picture .sum").count() == 0
    page.locator("#picture .cut").click()
    page.locator("#heal").wait_for(state="hidden")


def test_a_finger_draws_a_line(cluster, browser):
    with opened(cluster, browser, viewport={"width": 390, "height": 844}, has_touch=True) as page:
        page.locator("#draw").tap()
        session = page.context.new_cdp_session(page)
        for index, (x, y) in enumerate(line_below_the_top_member(page, whole=True)):
            touch = {"type": "touchMove" if index else "touchStart", "touchPoints": [{"x": x, "y": y}]}
            session.send("Input.dispatchTouchEvent", touch)
        session.send("Input.dispatchTouchEvent", {"type": "touchEnd", "touchPoints": []})
        wait_for_text(page, "#picture-words", "n1: 1 of 3, needs 2.")


def test_the_keyboard_cuts_a_link_and_splits(page):
    page.locator(".network summary").press("Enter")
    for name in ("n2", "n3"):
        page.locator(f"#chosen [name={name}]").press("Space")
    page.locator("#link").press("Enter")
    wait_for_text(page, "#link", "restore their link")
    page.locator("#split").press("Enter")
    page.wait_for_function("() => document.querySelectorAll('#picture .sum').length === 3")
    wait_for_text(page, "#why", "A leader needs 2 of 3 votes, and no member reaches that many.")
    wait_for_text(page, "#quorum-words", "split 1 + 1 + 1, quorum 2, quorum lost")


def test_a_write_is_followed_from_a_follower_into_every_log(page):
    follower = "n2" if leader(page) == "n1" else "n1"
    put(page, "followed", member=follower)
    way = rf"{follower} receives it.*appends entry.*3 of 3 have it: committed{follower} answers"
    wait_for_text(page, "#way", re.compile(f"put followed = 1.*ago{way}"))
    index = re.search(r"entry (\d+)", page.locator("#way li").nth(1).inner_text())[1]
    for name in ("n1", "n2", "n3"):
        cell = page.locator(f"[data-log={name}] td.applied[title*='index {index}:']")
        assert re.fullmatch(r"put followed 1term \d+ ✓", cell.text_content())
    page.locator("#lanes .written").first.wait_for(state="attached")


def test_a_write_without_a_majority_is_shown_without_an_ok(page):
    prepare_scenario(page, "A leader is cut off")
    for index in range(2):
        run_step(page, index)
    wait_for_text(page, "#way", re.compile("put fruit.*needs 2no OK"))


def test_the_legend_has_only_what_the_picture_uses(cluster, page):
    follows = page.locator(".picture .legend li", has_text="follows")
    follows.wait_for()
    miniraft(cluster.directory, "kill", "all")
    wait_for_text(page, "#quorum-words", "alive 0/3")
    follows.wait_for(state="hidden")
    assert not re.search("timer|votes so far", page.locator(".picture .legend").inner_text())


def test_a_put_in_a_terminal_is_shown_on_each_member_and_in_the_logs(cluster, page):
    url = status(cluster.directory)["members"][0]["client_url"]
    with Client(url, timeout=PATIENCE_MS / 1000) as client:
        client.put("name", "<b>alice</b>")
    for name in ("n1", "n2", "n3"):
        page.locator(f"[data-copy={name}]", has_text="name = <b>alic…").wait_for()
        wait_for_text(page, f"[data-log={name}] td.applied", "put name <b>alic…")


# Returns whether the legend has the heartbeat when one is drawn, and two seconds after it has gone.
LEGEND_OF_A_HEARTBEAT = """async () => {
    const { drawLegend } = await import("/legend.js");
    const isListed = () => (drawLegend(null), !document.querySelector("[data-mark=heartbeat]").hidden);
    const dot = document.getElementById("motion").appendChild(document.createElement("g"));
    dot.className = "flight heartbeat";
    const atFirst = isListed();
    dot.remove();
    const later = performance.now() + 2000;
    performance.now = () => later;
    return [atFirst, isListed()];
}"""


def test_a_message_leaves_the_legend_soon_after_the_picture(page):
    assert page.evaluate(LEGEND_OF_A_HEARTBEAT) == [True, False]


SCREEN = """() => {
    const all = (selector) => [...document.querySelectorAll(selector)].filter((one) => one.checkVisibility());
    const parts = all(".picture, .guide, details.panel[open]").map((one) => one.getBoundingClientRect());
    return {
        stage: document.getElementById("stage").getBoundingClientRect().toJSON(),
        isInView: parts.every(({ top, bottom }) => top >= 0 && bottom <= innerHeight),
        panels: all("details.panel[open]").map((panel) => panel.classList[1]),
        keys: [...new Set(all("[data-copy] text").map((row) => row.textContent.split(/[ :]/)[0]))],
        legend: all(".picture .legend li").map((item) => item.dataset.mark),
    };
}"""


def test_a_screen_has_one_step_with_its_keys_and_its_panel_and_the_picture_stays(page):
    put(page, "drink")
    page.set_viewport_size({"width": 1366, "height": 768})
    page.locator("details.panel").evaluate_all("all => all.forEach(one => one.open = false)")
    prepare_scenario(page, "A leader is cut off")
    screens, results = [], []
    for index, key in enumerate(("colour", "fruit", "fruit", "colour", "fruit")):
        results.append(run_step(page, index))
        page.locator("[data-copy]", has_text=key).first.wait_for()
        screens.append(page.evaluate(SCREEN))
        assert (screens[-1]["keys"], screens[-1]["panels"]) == ([key], ["logs"])
        assert page.locator("#answers li").count() == 0, "only the step tells its answer"
    assert all(screen["isInView"] and screen["stage"] == screens[0]["stage"] for screen in screens), screens
    assert screens[0]["legend"] == ["copy", "follows", "entry"]
    assert results[1] not in page.locator("#guide").inner_text()
    page.get_by_role("button", name="Step 2 of 5").click()
    assert result_of(page, 1) == results[1]
    page.locator("[data-copy]", has_text="fruit").first.wait_for()
    page.get_by_role("button", name="Step 1 of 5").click()
    page.locator("[data-copy]", has_text="colour").first.wait_for()
    assert page.locator("#way").text_content() == "", "a later write is not shown as that of the first step"
    page.get_by_role("button", name="leave").click()
    page.locator("#why").wait_for()
    assert page.evaluate(SCREEN)["panels"] == []


def test_the_timeline_of_a_step_begins_with_its_lesson(page):
    prepare_scenario(page, "A paused leader")
    run_step(page, 0)
    page.locator("#lanes .flag").first.wait_for(state="attached")
    prepare_scenario(page, "Kill the leader")
    run_step(page, 0)
    assert page.locator("#lanes .flag").count() == 0
    page.get_by_role("button", name="leave").click()
    page.get_by_text("who led when").click()
    page.locator("#lanes .flag").first.wait_for(state="attached")


def test_a_put_that_fails_does_not_take_the_place_of_a_key_on_the_cards(cluster, page):
    for key in ("first", "second"):
        put(page, key)
    follower = "n2" if leader(page) == "n1" else "n1"
    miniraft(cluster.directory, "kill", follower)
    page.locator("#key").fill("failed")
    page.locator("#target").select_option(follower)
    page.locator("#put").click()
    wait_for_text(page, "#events li.request", "put failed")
    rows = page.locator(f"[data-copy={leader(page)}] text").all_text_contents()
    assert [re.split("[ :]", row)[0] for row in rows] == ["first", "second"]


def test_the_logs_show_the_users_writes_and_the_legend_names_each_terms_colour(page):
    for value in ("old", "new"):
        put(page, "mine", value)
    for value in ("old", "new"):
        wait_for_text(page, "[data-log=n1] td.applied", f"put mine {value}")
    for name in ("n1", "n2", "n3"):
        page.locator(f"[data-copy={name}] .same", has_text="mine = new").wait_for()
    shown = page.evaluate(LOGS_AND_LEGEND)
    kinds = "".join("-" if cell["isBookkeeping"] else "w" for cell in shown["cells"])
    assert "-" in kinds
    assert "--" not in kinds, "one bar for all bookkeeping between two writes"
    for cell in shown["cells"]:
        if cell["isBookkeeping"]:
            assert (cell["text"], cell["width"] <= 10) == ("", True)
        elif term := re.search(r"term \d+", cell["text"]):
            assert shown["legend"][term[0]] == cell["colour"]
    colours = {cell["colour"] for cell in shown["cells"]}
    assert shown["legend"]["✓ committed"] not in colours


LOGS_AND_LEGEND = """() => {
    const all = (selector, read) => [...document.querySelectorAll(selector)].map(read);
    const colour = (one) => getComputedStyle(one).backgroundColor;
    return {
        cells: all("[data-log=n1] td.applied", (one) => ({
            isBookkeeping: one.matches(".bookkeeping"), text: one.textContent, width: one.offsetWidth,
            colour: colour(one),
        })),
        legend: Object.fromEntries(
            all("#logs-legend li", (one) => [one.textContent.trim(), colour(one.firstChild)])),
    };
}"""


SEEN_FLYING = """() => {
    window.flown = new Set();
    const layer = document.getElementById("motion");
    const note = () => layer.querySelectorAll(".flight").forEach((one) => flown.add(one.classList[1]));
    new MutationObserver(note).observe(layer, { childList: true });
}"""


def test_messages_move_unless_the_user_prefers_less_motion(page):
    page.evaluate(SEEN_FLYING)
    put(page, "still")
    wait_for_text(page, "#way", re.compile("put still.*answers"))
    assert page.evaluate("() => [...flown]") == []
    page.emulate_media(reduced_motion="no-preference")
    page.wait_for_function("() => flown.has('heartbeat')")
    page.locator("#writer").click()
    page.wait_for_function("() => flown.has('entry') && flown.has('ack')")
    page.locator("#writer").click()
    wait_for_text(page, "#writer", "write once a second")


OUT_OF_ORDER = """(selector) => {
    const line = [...document.querySelectorAll(selector)].at(-1);
    const walker = document.createTreeWalker(line, NodeFilter.SHOW_TEXT);
    const boxes = [];
    while (walker.nextNode()) for (const { 0: word, index } of walker.currentNode.data.matchAll(/\\S+/g)) {
        const range = new Range();
        range.setStart(walker.currentNode, index);
        range.setEnd(walker.currentNode, index + word.length);
        boxes.push({ word, box: range.getClientRects()[0] });
    }
    const isBefore = (box, last) => box.left < last.left && Math.abs(box.top - last.top) < 5;
    return boxes.filter(({ box }, at) => at && isBefore(box, boxes[at - 1].box)).map(({ word }) => word);
}"""


@pytest.mark.parametrize(
    "key", ["a\u202eb", "it's\u2067\\", "\u05d0\u05d1"], ids=["override", "isolate", "Hebrew"]
)
def test_a_key_does_not_reorder_the_words_around_it(page, key):
    put(page, key, "12 \u202e34")
    wait_for_text(page, "#events li.request", re.compile(f"put {re.escape(key[0])}.* 12 .u202e34: OK"))
    assert page.evaluate(OUT_OF_ORDER, "#events li.request .what") == []
    assert not re.search("[\u202e\u2067]", page.content())
    words = page.locator("#ask-put").text_content().partition(" put ")[2]
    typed = subprocess.run(["bash", "-c", f"printf '%s|' {words}"], capture_output=True, check=True)
    assert typed.stdout.decode() == f"{key}|12 \u202e34|"


def test_a_step_that_fails_says_so_and_can_be_repeated(page):
    prepare_scenario(page, "A paused leader")
    refusal = {"status": 409, "json": {"ok": False, "message": "it cannot be paused"}}
    page.route("**/member", lambda route: route.fulfill(**refusal))
    press_step(page, 0)
    assert page.locator(".step.failed .status").inner_text() == "✗ it cannot be paused"
    assert page.locator(".dots button").nth(1).is_disabled()
    page.unroute("**/member")
    assert "leads in term" in run_step(page, 0)


LEFT_AFTER_CHOOSING = """async (killed) => {
    const drawn = () => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
    const leads = new RegExp(`^(?!${killed}).* leads in`);
    while (!leads.test(document.getElementById("leads").textContent)) await drawn();
    const shown = () => [...document.querySelectorAll(".ballot, #way code")].map((one) => one.textContent);
    const before = shown();
    document.getElementById("scenario").dispatchEvent(new Event("change"));
    await drawn();
    return [before, shown().filter((words) => before.includes(words))];
}"""


def test_votes_and_writes_of_a_scenario_are_gone_when_the_next_is_chosen(page):
    put(page, "earlier")
    first = leader(page)
    page.locator(f"[data-member={first}] [data-command=kill]").click()
    # Votes fade after a few seconds, so the web UI is asked as soon as it shows them.
    before, left = page.evaluate(LEFT_AFTER_CHOOSING, first)
    assert any(words.startswith("put earlier") for words in before)
    assert left == []


# Makes the source say that it cannot kill or start a member itself, as under Compose.
ONLY_COMMANDS = """
const parse = JSON.parse;
const only = { can: ["key", "writer"], commands: { kill: "kill it {name}", restart: "start it {name}" } };
JSON.parse = (text) => (parse(text)?.type === "hello" ? { ...parse(text), ...only } : parse(text));
"""
WITH_PAUSE = ONLY_COMMANDS.replace('"writer"', '"partition"').replace(
    "kill:", 'pause: "pause it {name}", resume: "resume it {name}", kill:'
)


def test_a_scenario_waits_for_a_command_that_has_to_be_typed(cluster, browser):
    with opened(cluster, browser) as page:
        page.add_init_script(ONLY_COMMANDS)
        page.reload()
        open_panels(page)
        prepare_scenario(page, "Kill the leader")
        assert "A paused leader" not in titles(page)
        assert page.locator("[data-member=n1] button").all_inner_texts() == ["kill -9", "start"]
        run_step(page, 0)
        name = open_step(page, 1)[0].removeprefix("kill it ")
        wait_for_text(page, ".step", "Type this in a terminal:")
        assert page.locator("#guide .do").is_hidden(), "no button only reveals the command"
        assert " ".join(page.locator(".picture, .guide").all_inner_texts()).count("kill it") == 1
        page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        page.get_by_role("button", name="copy the command").click()
        page.locator(".copier.copied").wait_for()
        assert page.evaluate("() => navigator.clipboard.readText()") == f"kill it {name}"
        miniraft(cluster.directory, "kill", name)
        assert "leads in term" in result_of(page, 1)
        page.locator("#writer").click()
        wait_for_text(page, "#writer", "write once a second")

        page.locator("#guide").get_by_role("button", name="restart").click()
        assert wait_for_text(page, ".repair code", "start it") == f"start it {name}"
        assert page.locator("#guide .do").is_hidden()
        miniraft(cluster.directory, "start", name)
        open_step(page, 0)


def test_the_introduction_follows_what_is_typed_in_a_terminal(cluster, browser):
    urls = {member["name"]: member["client_url"] for member in status(cluster.directory)["members"]}
    with opened(cluster, browser) as page:
        put(page, "city", "Oslo")
        page.add_init_script(WITH_PAUSE)
        page.reload()
        page.locator("#scenario").select_option("introduction")
        wait_for_text(page, "#guide", "See in 9 short steps")  # none with a fourth member
        page.get_by_role("button", name="Start the introduction").click()
        for name in urls:
            page.locator(f"[data-copy={name}]", has_text="city = Oslo").wait_for()
        for label in ("skip", "skip"):
            page.locator("#guide").get_by_role("button", name=label).click()
        name = wait_for_text(page, "#guide .line", "pause it ").split()[-1]
        assert page.locator("#guide .do").is_hidden(), "no button only reveals the command"
        miniraft(cluster.directory, "kill", name)  # not what it has asked for
        result = wait_for_text(page, "#guide .result", "won the election")
        # After two split votes, the winner does wait for its timer. The web UI must say what happened.
        leaders = [record for record in hello_of(cluster.url)["records"] if record.get("role") == "leader"]
        why = max(leaders, key=lambda record: (record["term"], record["time"]))["why"]
        told = {"disconnected": "sees its connection close", "timeout": "timer runs out"}[why]
        assert told in page.locator("#told").inner_text()
        assert ("did not even wait for its timer" in result) == (why == "disconnected")

        page.locator("#guide").get_by_role("button", name="Next").click()
        living = [other for other in urls if other != name]
        with Client(urls[living[0]], timeout=PATIENCE_MS / 1000) as client:
            client.delete(prefix("city"))
        for other in living:
            page.locator(f"[data-copy={other}]", has_text="city: not set").wait_for()
        assert page.locator("[data-copy] .behind").all_text_contents() == ["city = Oslo"]
        open_panels(page)
        cell = page.locator(f"[data-log={living[0]}] .write", has_text=re.compile("^del"))
        assert cell.text_content() == "del range city"

        page.reload()
        open_panels(page)
        assert page.locator("#guide h3:visible").all_text_contents() == ["A majority is enough"]
        page.locator("#scenario").select_option(label="The first election")
        page.reload()
        open_panels(page)
        assert page.locator("#guide h3").inner_text() == "The first election", "it was left"


def test_members_come_and_go_without_a_reload(page):
    page.evaluate("() => { window.notReloaded = true; }")
    put(page, "earlier")
    page.locator("#add").click()
    wait_for_text(page, "#quorum-words", "alive 4/4, quorum 3, can lose 1")
    wait_for_text(page, "#result", "member add")
    wait_for_text(page, "[data-log=n4] td", "put earlier 1snapshot ✓")
    wait_for_text(page, "#logs-legend", "in a snapshot")
    put(page, "new", member="n4")
    assert page.locator("#ask-put").text_content().startswith("ETCDCTL_ENDPOINTS=http"), "it names n4's URL"
    page.locator("[data-node=n4]").click()
    page.locator("#menu [data-command=remove]").click()
    wait_for_text(page, "#quorum-words", "alive 3/3, quorum 2, can lose 1")
    assert page.locator("[data-node=n4], [data-member=n4], [data-log=n4], option[value=n4]").count() == 0
    assert page.locator("#lanes .label", has_text="n4").count() == 1, "its past stays"
    assert page.evaluate("() => window.notReloaded")


def test_an_open_page_follows_a_shrink_under_compose(cluster, browser, tmp_path):
    """Compose restarts the viewer, and the leader removes the members after that."""
    endpoint = status(cluster.directory)["members"][0]["client_url"]
    words = ("--compose", f"--endpoints={endpoint}", "--listen=0")
    with opened(cluster, browser) as page:
        put(page, "greeting", "hello")  # before the viewer starts
        miniraft(cluster.directory, "add", "n4")
        with running(tmp_path, *words, command="view") as viewer:
            page.goto(viewer.wait_for("^web url=").partition("=")[2])
            page.get_by_role("button", name="Start the introduction").click()
            wait_for_text(page, "#guide", "the cluster has 4. Shrink it")
            page.locator("#scenario").select_option(label="Kill the leader")
            page.locator("[data-copy=n1]", has_text="greeting = hello").wait_for()
            page.locator("#scenario").select_option(label="Split five members 3 + 2")
            wait_for_text(page, ".repair", "This needs 5 members")
            page.locator("#scenario").select_option(label="Kill the leader")
            miniraft(cluster.directory, "remove", "n4")
            wait_for_text(page, "#quorum-words", "alive 3/3")
            assert page.locator("#scenario option[value=introduction]").count() == 1


def test_under_compose_a_command_runs_in_the_container_that_it_is_for(cluster, browser, tmp_path):
    endpoint = status(cluster.directory)["members"][0]["client_url"]
    words = ("--compose", f"--endpoints={endpoint}", "--listen=0")
    with opened(cluster, browser) as page, running(tmp_path, *words, command="view") as viewer:
        page.goto(viewer.wait_for("^web url=").partition("=")[2])
        open_panels(page)
        prepare_scenario(page, "Kill the leader")
        wait_for_text(page, ".step.next code", "docker compose exec view sh -c 'while ")
        page.locator("#target").select_option("n3")
        wait_for_text(page, "#ask-put", "docker compose exec n3 etcdctl-py put greeting hello")
        miniraft(cluster.directory, "kill", "n3")
        wait_for_text(page, "#ask-put", re.compile("exec -e ETCDCTL_ENDPOINTS=.* view etcdctl-py put"))


# The lower edge of the first letter of each element
BOTTOMS = """(all) => all.map((one) => {
    const range = new Range();
    range.selectNodeContents(document.createTreeWalker(one, NodeFilter.SHOW_TEXT).nextNode());
    return range.getClientRects()[0].bottom;
})"""


def test_under_compose_the_page_offers_and_claims_only_what_is_so(cluster, browser, tmp_path):
    endpoint = status(cluster.directory)["members"][0]["client_url"]
    words = ("--compose", f"--endpoints={endpoint}", "--listen=0")
    with opened(cluster, browser) as page, running(tmp_path, *words, command="view") as viewer:
        page.goto(viewer.wait_for("^web url=").partition("=")[2])
        open_panels(page)
        prepare_scenario(page, "Kill the leader", start=False)
        assert page.locator(".members > summary span").text_content() == "stop, start, cut"
        page.locator("[data-node=n1]").click()
        assert page.locator("#menu button").all_inner_texts() == ["kill -9", "stop", "pause"]
        page.locator("#menu [data-command=kill]").click()
        wait_for_text(page, "#result", "docker compose kill n1")
        label, command = page.locator("#result .advised > *").evaluate_all(BOTTOMS)
        assert abs(label - command) <= 1

        with Client(endpoint, timeout=PATIENCE_MS / 1000) as client:
            client.put("typed", "1")
        page.locator("#lanes .written").first.wait_for(state="attached")
        assert page.locator("#lanes .label.small").all_text_contents() == ["committed"]
        put(page, "pressed")
        wait_for_text(page, ".timeline .note", "the answers that this page has got")
        assert page.locator("#lanes .label.small").all_text_contents() == ["committed", "OK", "no OK"]


def test_the_advice_under_compose_has_its_commands(cluster, browser, tmp_path):
    endpoint = status(cluster.directory)["members"][0]["client_url"]
    words = ("--compose-file=my.yml", f"--endpoints={endpoint}", "--listen=0")
    with opened(cluster, browser) as page, running(tmp_path, *words, command="view") as viewer:
        page.goto(viewer.wait_for("^web url=").partition("=")[2])
        wait_for_text(page, "#quorum-words", "alive 3/3")
        page.locator("#scenario").select_option(label="Kill the leader")
        miniraft(cluster.directory, "pause", "n3")
        try:
            wait_for_text(page, "#picture-words", re.compile(r"alive.2/3.*n3 is unreachable"))
            wait_for_text(page, ".repair .line", "docker compose -f my.yml unpause n3")
            wait_for_text(page, ".repair", "Or, if n3 is stopped: docker compose -f my.yml start n3")
        finally:
            miniraft(cluster.directory, "resume", "n3")

        now = time.time()
        page.clock.set_fixed_time(now)
        assert viewer.stop() == 0
        wait_for_text(page, "#leads.warn", "reconnecting")
        page.clock.set_fixed_time(now + 600)
        wait_for_text(page, "#mode.bad", "docker compose -f my.yml ps --all")
        assert wait_for_text(page, "#lost-server code", "start") == "docker compose -f my.yml start"
        assert page.locator("#guide").is_hidden()


def test_members_that_do_not_answer_may_be_running(cluster, browser, tmp_path):
    endpoint = status(cluster.directory)["members"][0]["client_url"]
    words = ("--compose-file=my.yml", f"--endpoints={endpoint}", "--listen=0")
    with opened(cluster, browser) as page, running(tmp_path, *words, command="view") as viewer:
        page.goto(viewer.wait_for("^web url=").partition("=")[2])
        wait_for_text(page, "#quorum-words", "alive 3/3")
        try:
            for name in ("n2", "n3"):
                miniraft(cluster.directory, "pause", name)
            wait_for_text(page, "#advice", "unpause n2 n3")
            assert page.locator("#advice .advised").all_text_contents() == [
                "If paused: docker compose -f my.yml unpause n2 n3",
                "If removed, disconnected or waiting: docker compose -f my.yml exec view miniraft doctor",
            ]
            assert page.locator("#advice").get_by_role("button", name="copy the command").count() == 2
            miniraft(cluster.directory, "kill", "n2")
            wait_for_text(page, "#advice", "start n2")
            assert page.locator("#advice .advised").all_text_contents()[:2] == [
                "If stopped: docker compose -f my.yml start n2",
                "If paused: docker compose -f my.yml unpause n3",
            ]
        finally:
            miniraft(cluster.directory, "restart", "n2")
            miniraft(cluster.directory, "resume", "n3")
