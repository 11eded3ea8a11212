// The Kubernetes control plane, as a module of the cluster's page.

import { html } from "/dom.js";
import { PlanePanel } from "./panel.js";
import { scenarios } from "./scenarios.js";

/** @type {import("/modules.js").Module} */
export default {
  mount(element, page) {
    document.head.append(html("link", { rel: "stylesheet", href: "/lab/style.css" }));
    return new PlanePanel(element, page);
  },
  scenarios,
};
