// Helpers for building the page. Strings are always inserted as text, never as markup.

import { isolated, visible } from "./text.js";

const SVG = "http://www.w3.org/2000/svg";

function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) node.addEventListener(name.slice(2), value);
    else if (value !== false && value != null) node.setAttribute(name, value === true ? "" : visible(String(value)));
  }
  node.append(...children.filter((child) => child != null && child !== false).flatMap((child) => asText(node, child)));
  return node;
}

function asText(node, child) {
  if (typeof child !== "string") return child;
  return node instanceof HTMLElement ? isolated(child) : visible(child);
}

export function html(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

// Changes the node only if the text differs, to preserve focus and selection.
export function setText(node, text) {
  if (node.textContent !== visible(text ?? "")) node.replaceChildren(...[asText(node, text ?? "")].flat());
}

// Changes only the attributes that differ, which avoids painting.
export function setAttributes(node, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (node.getAttribute(name) !== String(value)) node.setAttribute(name, value);
  }
  return node;
}

export function setClass(node, name) {
  if (node.getAttribute("class") !== name) node.setAttribute("class", name);
}

// Replaces a drawing without interactive elements, but only if it differs, which avoids layout and painting.
export function setDrawing(drawing, ...parts) {
  const wanted = svg("g", {}, ...parts);
  if (!drawing.firstChild?.isEqualNode(wanted)) drawing.replaceChildren(wanted);
}

// Changes the node only if the children differ in that property, to preserve focus and selection.
export function setChildren(node, children, property = "innerHTML") {
  if (node[property] !== html("div", {}, ...children)[property]) node.replaceChildren(...children);
}

export function syncChildren(parent, wanted) {
  const keep = new Set(wanted);
  for (const child of [...parent.children]) if (!keep.has(child)) child.remove();
  let place = parent.firstElementChild;
  for (const child of wanted) {
    if (child === place) place = place.nextElementSibling;
    else parent.insertBefore(child, place);
  }
}

export const byId = (id) => document.getElementById(id);
