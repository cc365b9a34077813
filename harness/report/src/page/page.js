'use strict';
// Log search, and links to log lines. The page is fully readable without this script.
const HITS_MAX = 300;

function reveal(element) {
  for (let at = element; at; at = at.parentElement) if (at.tagName === 'DETAILS') at.open = true;
}

function follow() {
  const target = location.hash && document.getElementById(decodeURIComponent(location.hash.slice(1)));
  if (!target) return;
  reveal(target);
  target.scrollIntoView({ block: 'center' });
}

// The text node and offset of a character in an element that may contain marks.
function placeOf(element, offset) {
  const walker = document.createTreeWalker(element, NodeFilter.SHOW_TEXT);
  for (let node = walker.nextNode(); node; node = walker.nextNode()) {
    if (offset <= node.length) return [node, offset];
    offset -= node.length;
  }
  return [element, 0];
}

function show(part, from, to) {
  reveal(part.pre);
  part.pre.scrollIntoView({ block: 'start' });
  requestAnimationFrame(() => {
    const range = document.createRange();
    range.setStart(...placeOf(part.pre, from));
    range.setEnd(...placeOf(part.pre, to));
    const selection = getSelection();
    selection.removeAllRanges();
    selection.addRange(range);
    const box = part.pre.parentElement;
    const line = range.getBoundingClientRect();
    box.scrollTop += line.top - box.getBoundingClientRect().top - box.clientHeight / 3;
    box.scrollIntoView({ block: 'center' });
    box.focus({ preventScroll: true });
  });
}

function search(finder) {
  const parts = [...finder.querySelectorAll('.lines pre')].map(pre => ({
    pre, log: pre.closest('details').dataset.log, node: pre.closest('details').dataset.node, first: Number(pre.dataset.first),
  }));
  const [words, node] = [finder.querySelector('input'), finder.querySelector('select')];
  const [hits, output] = [finder.querySelector('.hits'), finder.querySelector('output')];
  const run = () => {
    const wanted = words.value.toLowerCase();
    const found = document.createDocumentFragment();
    let count = 0;
    for (const part of wanted ? parts : []) {
      if (node.value && part.node !== node.value) continue;
      part.text ??= part.pre.textContent;
      part.lower ??= part.text.toLowerCase();
      // Some letters change length in lower case, which makes these offsets approximate.
      let [number, counted] = [part.first, 0];
      for (let at = part.lower.indexOf(wanted); at >= 0;) {
        const from = part.lower.lastIndexOf('\n', at) + 1;
        const end = part.lower.indexOf('\n', at);
        const to = end < 0 ? part.lower.length : end;
        count += 1;
        if (count <= HITS_MAX) {
          for (let feed = part.lower.indexOf('\n', counted); feed >= 0 && feed < from; feed = part.lower.indexOf('\n', feed + 1)) {
            number += 1;
            counted = feed + 1;
          }
          const hit = document.createElement('button');
          const where = document.createElement('span');
          where.textContent = `${part.log}:${number} `;
          hit.append(where, part.text.slice(from, Math.min(to, from + 400)));
          hit.addEventListener('click', () => show(part, from, to));
          found.append(hit);
        }
        at = end < 0 ? -1 : part.lower.indexOf(wanted, end + 1);
      }
    }
    hits.replaceChildren(found);
    output.textContent = !wanted ? '' : count > HITS_MAX ? `${count} lines, showing the first ${HITS_MAX}` : `${count} line${count === 1 ? '' : 's'}`;
  };
  let waiting = 0;
  const soon = () => {
    clearTimeout(waiting);
    waiting = setTimeout(run, 120);
  };
  words.addEventListener('input', soon);
  node.addEventListener('input', soon);
  finder.querySelector('.find').hidden = false;
}

document.querySelectorAll('.finder').forEach(search);
addEventListener('hashchange', follow);
follow();
