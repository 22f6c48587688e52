// Copying to the clipboard, for all pages.

async function copy(content, button, source) {
  let done = true;
  try {
    await navigator.clipboard.writeText(content);
  } catch {
    // The Clipboard API may be unavailable to a page that was opened from a file.
    const area = document.createElement("textarea");
    area.readOnly = true;
    area.value = content;
    document.body.append(area);
    area.select();
    done = document.execCommand("copy");
    area.remove();
  }
  if (!done && source) {
    source.closest("details")?.setAttribute("open", "");
    getSelection().selectAllChildren(source);
  }
  const label = button.textContent;
  button.textContent = done ? "Copied" : "Please copy manually";
  setTimeout(() => { button.textContent = label; }, 1400);
}
