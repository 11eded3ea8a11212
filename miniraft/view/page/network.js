// Cuts and heals the network: by a line drawn across the picture, or by choosing members.

import { byId, html, setAttributes, setDrawing, setText, svg } from "./dom.js";
import { between, crossedLinks, distance, pairsOf, pathThrough } from "./ring.js";

/** @import { Places, Point } from "./ring.js" */
/** @import { Action, Moment } from "./types.js" */
/** @typedef {[string, string]} Link */

const SHORTEST_LINE = 12; // pixels; less is a click

/** @type {(groups: string[][]) => Action} */
export const partition = (groups) => ({ post: "/partition", body: { groups } });
/** @type {(link: Link, cut: boolean) => Action} */
const setLink = (link, cut) => ({ post: "/partition", body: { link, cut } });
/** @type {Action} */
export const HEAL = { post: "/heal", body: {} };

/** @type {(links: Link[], link: Link) => boolean} */
export const isCut = (links, [one, other]) => links.some((link) => link.includes(one) && link.includes(other));

/**
 * Returns what cuts more links: one partition if that is the result, else each link by itself.
 * @param {Moment} moment
 * @param {Link[]} links
 * @returns {Action[]}
 */
function cutting({ members, cuts }, links) {
  const added = links.filter((link) => !isCut(cuts.links, link));
  const all = [...cuts.links, ...added];
  /** @type {string[][]} */
  let groups = [];
  for (const { name } of members) {
    const joined = groups.filter((group) => group.some((other) => !isCut(all, [name, other])));
    groups = [...groups.filter((group) => !joined.includes(group)), [...joined.flat(), name]];
  }
  const whole = groups.every((group) => pairsOf(group).every((link) => !isCut(all, link)));
  return added.length && whole ? [partition(groups)] : added.map((link) => setLink(link, true));
}

export class Network {
  /** @type {Moment | null} */
  #moment = null;
  #usable = false;
  /** @type {Point[] | null} */
  #line = null;
  #names = "";

  /**
   * @param {{drawing: SVGSVGElement, places: Places}} picture
   * @param {(action: Action) => Promise<unknown>} carryOut
   */
  constructor(picture, carryOut) {
    this.picture = picture;
    /** @param {Action[]} actions */
    this.run = async (actions) => {
      for (const action of actions) await carryOut(action);
    };
    this.#listenToPointer(picture.drawing);
    this.#button("heal").onclick = () => this.run([HEAL]);
    // A finger scrolls the page, unless it is told to draw.
    this.#button("draw").onclick = () => this.#setDrawing(!picture.drawing.classList.contains("drawing"));
    this.#button("split").onclick = () => this.#split();
    this.#button("link").onclick = () => {
      const [one, other] = this.#chosen();
      this.run([setLink([one, other], !isCut(this.#moment?.cuts.links ?? [], [one, other]))]);
    };
    byId("chosen")?.addEventListener("change", () => this.#drawButtons());
  }

  /**
   * @param {Moment} moment
   * @param {boolean} offered whether the source can cut links
   * @param {boolean} usable
   */
  update(moment, offered, usable) {
    const names = moment.members.map((member) => member.name);
    const possible = offered && names.length > 1;
    this.#moment = moment;
    this.#usable = possible && usable;
    document.body.classList.toggle("can-cut", possible);
    this.#button("heal").hidden = !offered || !moment.cuts.links.length;
    if (JSON.stringify(names) !== this.#names) {
      this.#names = JSON.stringify(names);
      const boxes = names.map((name) => html("label", {}, html("input", { type: "checkbox", name }), ` ${name}`));
      byId("chosen")?.replaceChildren(...boxes);
    }
    this.#drawButtons();
  }

  /** @type {(id: string) => HTMLButtonElement} */
  #button = (id) => /** @type {HTMLButtonElement} */ (byId(id));

  #chosen() {
    const boxes = /** @type {NodeListOf<HTMLInputElement>} */ (document.querySelectorAll("#chosen :checked"));
    return Array.from(boxes, (box) => box.name);
  }

  #split() {
    if (!this.#moment) return;
    const chosen = this.#chosen();
    const links = pairsOf(this.#moment.members.map((member) => member.name));
    const across = links.filter(([one, other]) => chosen.includes(one) !== chosen.includes(other));
    this.run(cutting(this.#moment, across));
  }

  #drawButtons() {
    const chosen = this.#chosen();
    const isLink = chosen.length === 2;
    const cut = isLink && isCut(this.#moment?.cuts.links ?? [], [chosen[0], chosen[1]]);
    this.#button("heal").disabled = this.#button("draw").disabled = !this.#usable;
    this.#button("split").disabled = !this.#usable || !chosen.length || chosen.length === this.#moment?.members.length;
    this.#button("link").disabled = !this.#usable || !isLink;
    setText(this.#button("link"), cut ? "restore their link" : "cut their link");
  }

  /** @param {boolean} on */
  #setDrawing(on) {
    this.picture.drawing.classList.toggle("drawing", on);
    setAttributes(this.#button("draw"), { "aria-pressed": on });
  }

  /** @param {SVGSVGElement} drawing */
  #listenToPointer(drawing) {
    /** @type {(event: PointerEvent) => Point} */
    const pointOf = ({ clientX, clientY }) => {
      const { left, top } = drawing.getBoundingClientRect();
      return { x: clientX - left, y: clientY - top };
    };
    drawing.addEventListener("pointerdown", (event) => {
      if (this.#usable && event.button === 0) this.#line = [pointOf(event)];
    });
    drawing.addEventListener("pointermove", (event) => {
      const line = this.#line;
      if (!line) return;
      if (!event.buttons) return this.#endLine();
      if (line.length === 1 && distance(line[0], pointOf(event)) < SHORTEST_LINE) return;
      drawing.setPointerCapture(event.pointerId);
      line.push(pointOf(event));
      this.#drawLine(line);
    });
    drawing.addEventListener("pointerup", () => {
      const links = crossedLinks(this.#line ?? [], this.picture.places);
      this.#endLine();
      if (!links.length || !this.#moment) return;
      this.#setDrawing(false);
      this.run(cutting(this.#moment, links));
    });
    drawing.addEventListener("pointercancel", () => this.#endLine());
    document.addEventListener("keydown", ({ key }) => key === "Escape" && this.#endLine());
    drawing.addEventListener("click", ({ target }) => {
      const link = target instanceof Element && target.closest("[data-link]")?.getAttribute("data-link");
      if (link && this.#usable) this.run([setLink(JSON.parse(link), false)]);
    });
  }

  #endLine() {
    this.#line = null;
    byId("stroke")?.replaceChildren();
  }

  /** @param {Point[]} line */
  #drawLine(line) {
    const { places } = this.picture;
    const crossed = crossedLinks(line, places).map((link) => {
      const [from, to] = link.flatMap((name) => places.get(name) ?? []);
      return svg("path", { class: "crossed", d: pathThrough(between(from, to, 0)) });
    });
    setDrawing(byId("stroke"), ...crossed, svg("path", { class: "rift", d: pathThrough(line) }));
  }
}
