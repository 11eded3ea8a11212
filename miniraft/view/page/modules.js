// Loads the modules that a source adds to the page, such as the panel of the Kubernetes lab.

/** @import { History } from "./history.js" */
/** @import { Answer, Moment, Scenario } from "./types.js" */

/**
 * What a module may ask of the page.
 * @typedef {object} Page
 * @property {(path: string, body: object) => Promise<Answer>} post
 * @property {(command: string, name: string) => Promise<Answer>} act
 * @property {() => number} now the source's clock
 * @property {() => boolean} usable false while the past is shown, or the source does not answer
 */

/** @typedef {{update(moment: Moment, history: History): void}} Panel */
/** @typedef {{mount(element: HTMLElement, page: Page): Panel, scenarios?: Scenario[]}} Module */

/**
 * Gives each module a section in `place`. A module that fails leaves a notice there, and the page works without it.
 * @param {string[]} urls
 * @param {HTMLElement} place
 * @param {Page} page
 * @returns {Promise<{panels: Panel[], scenarios: Scenario[]}>}
 */
export async function mountModules(urls, place, page) {
  const panels = [];
  const scenarios = [];
  for (const url of urls) {
    const element = place.appendChild(document.createElement("section"));
    element.className = "card module";
    try {
      /** @type {Module} */
      const module = (await import(url)).default;
      panels.push(module.mount(element, page));
      scenarios.push(...(module.scenarios ?? []));
    } catch (error) {
      element.textContent = `${url} could not be loaded; please reload the page. (${error})`;
    }
  }
  return { panels, scenarios };
}
