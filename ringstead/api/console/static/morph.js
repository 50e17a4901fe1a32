// Makes a live element equal to a fresh one with few changes, so that focus, typed text, checked boxes and open menus survive.
// Children are matched by `data-key` or id, else by tag and order. Elements with `data-keep` belong to a script.

const BROWSER_OWNED = new Set(["open", "style"]);
const keyOf = (node) => `${node.nodeName} ${node.dataset?.key ?? node.id ?? ""} ${node.dataset?.keep}`;

export function morph(live, fresh) {
  if (live.isEqualNode(fresh)) return;
  if (live.nodeType !== Node.ELEMENT_NODE) {
    live.nodeValue = fresh.nodeValue;
    return;
  }
  if (live.hasAttribute("data-keep")) return;
  for (const name of live.getAttributeNames()) {
    if (!fresh.hasAttribute(name) && !BROWSER_OWNED.has(name)) live.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (live.getAttribute(name) !== value) live.setAttribute(name, value);
  }
  const unused = Map.groupBy(live.childNodes, keyOf);
  const pairs = [...fresh.childNodes].map((child) => [unused.get(keyOf(child))?.shift(), child]);
  for (const node of [...unused.values()].flat()) node.remove();
  let next = live.firstChild;
  for (const [old, child] of pairs) {
    // Moving an element would take its focus and close its menu, so text gives way.
    while (old?.nodeType === Node.ELEMENT_NODE && next?.nodeType === Node.TEXT_NODE) next = next.nextSibling;
    if (old && old === next) next = next.nextSibling;
    else live.insertBefore(old ?? child, next);
    if (old) morph(old, child);
  }
}
