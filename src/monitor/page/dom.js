// Describes elements, and updates the document to match. Strings only ever become text nodes or attribute values,
// so the name of a key cannot become markup.

const SVG_TAGS = new Set(["svg", "path"]);

export const byId = (id) => document.getElementById(id);

// Describes an element. `tag` may have classes, as in "td.number". An attribute whose name begins with "--" sets a
// CSS variable. Children may be nested in arrays; false, null, undefined and "" stand for no child.
export function element(tag, attributes = {}, ...children) {
  const [name, ...classes] = tag.split(".");
  const className = [...classes, attributes.class].filter(Boolean).join(" ");
  return { name, attributes: { ...attributes, class: className || undefined }, children: flatten(children) };
}

function flatten(children) {
  return children.flat(Infinity).filter((child) => child || child === 0);
}

// Gives `parent` these children. Nodes that stay are reused, so they keep their focus and scroll position.
export function render(parent, ...children) {
  updateChildren(parent, flatten(children));
}

// As `render`, but a panel in which text is selected stands still, so that the text can be copied.
export function renderPanel(id, ...children) {
  const panel = byId(id);
  const selection = getSelection();
  const isPaused = selection.type === "Range" && selection.containsNode(panel, true);
  panel.classList.toggle("paused", isPaused);
  if (!isPaused) render(panel, children);
}

function updateChildren(parent, children) {
  for (const [position, child] of children.entries()) {
    const old = parent.childNodes[position];
    const node = old?.nodeName.toLowerCase() === (child.name ?? "#text") ? old : create(child);
    if (child.name) {
      updateAttributes(node, child.attributes);
      updateChildren(node, child.children);
    } else if (node.data !== String(child)) {
      node.data = child;
    }
    if (!old) parent.append(node);
    else if (node !== old) old.replaceWith(node);
  }
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
}

function create({ name }) {
  if (!name) return document.createTextNode("");
  return SVG_TAGS.has(name)
    ? document.createElementNS("http://www.w3.org/2000/svg", name)
    : document.createElement(name);
}

// The attributes that each element has got last.
const appliedAttributes = new WeakMap();

function updateAttributes(node, attributes) {
  const old = appliedAttributes.get(node) ?? {};
  for (const name of Object.keys({ ...old, ...attributes })) {
    const value = attributes[name];
    if (value === old[name]) continue;
    if (name.startsWith("--")) node.style.setProperty(name, value ?? "");
    else if (value === undefined) node.removeAttribute(name);
    else node.setAttribute(name, value);
  }
  appliedAttributes.set(node, attributes);
}
