document.documentElement.classList.add("scripted");
for (const button of document.querySelectorAll(".command button")) {
  const code = button.previousElementSibling;
  button.addEventListener("click", () => copy(code.textContent, button, code));
}
