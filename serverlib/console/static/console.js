// Behaviour that all pages share. The Content-Security-Policy forbids inline scripts.
"use strict";

const POLL_HEADER = "Intertie-Poll"; // see pacing.py
const SLOW_POLL_MS = 10_000;
const LOG_POLL_MS = 1500;
const root = document.documentElement;

// This runs before the first paint, so that a dark page does not flash.
const prefersDark = matchMedia("(prefers-color-scheme: dark)").matches;
root.dataset.bsTheme = localStorage.getItem("theme") ?? (prefersDark ? "dark" : "light");

Object.assign(htmx.config, {
  allowEval: false,
  allowScriptTags: false,
  disableInheritance: true,
  historyEnabled: false,
  includeIndicatorStyles: false,
  timeout: 15_000,
});
Idiomorph.defaults.callbacks.beforeNodeMorphed = (node) => !node.hasAttribute?.("data-keep");
// The user decides which <details> are open.
Idiomorph.defaults.callbacks.beforeAttributeUpdated = (name) => name !== "open";

document.addEventListener("htmx:beforeRequest", (event) => {
  // Nobody watches a hidden tab, so it causes no load. A part that loads only once must still load.
  const isRepeated = event.target.getAttribute("hx-trigger")?.includes("every");
  if (!isRepeated) return;
  const { xhr, elt } = event.detail;
  if (document.hidden || performance.now() < elt.nextPollAt) return event.preventDefault();
  xhr.setRequestHeader(POLL_HEADER, "1");
  xhr.addEventListener("load", () => {
    const waitMs = Number(xhr.getResponseHeader(POLL_HEADER));
    elt.nextPollAt = performance.now() + waitMs;
    document.getElementById("slow").hidden = waitMs < SLOW_POLL_MS;
  });
});

document.addEventListener("htmx:beforeSwap", ({ detail }) => {
  // A refusal is final, so its error page replaces the content. Other errors keep the content.
  if (![400, 403, 404].includes(detail.xhr.status)) return;
  Object.assign(detail, { shouldSwap: true, isError: false, selectOverride: "#main" });
  Object.assign(detail, { target: document.getElementById("main"), swapOverride: "outerHTML" });
});

document.addEventListener("htmx:beforeSwap", () => {
  // If an update removes the focused element, the keyboard continues in the content, not the header.
  const focused = document.activeElement;
  setTimeout(() => {
    if (focused === document.body || document.activeElement !== document.body) return;
    (focused.isConnected ? focused : document.getElementById("main")).focus({ preventScroll: true });
  });
});

document.addEventListener("htmx:afterRequest", ({ detail }) => {
  const offline = document.getElementById("offline");
  const hasRecovered = !offline.hidden && detail.successful;
  offline.hidden = Boolean(detail.successful);
  if (!hasRecovered) return;
  for (const part of document.querySelectorAll("[data-keep][hx-get]")) {
    htmx.ajax("get", part.getAttribute("hx-get"), { source: part });
  }
});

// Files leave the browser only after the server has found that the text's residency allows it.
document.addEventListener("htmx:configRequest", ({ detail }) => {
  const form = detail.elt;
  if (!form.matches("[data-check-first]")) return;
  const text = form.elements.text.value;
  const isChecked = form.checkedText === text;
  form.checkedText = form.pendingCheck = null;
  if (isChecked || !form.elements.files.files.length) return;
  form.pendingCheck = { text, submitter: detail.triggeringEvent.submitter };
  delete detail.parameters.files;
  detail.parameters.action = "check";
});

document.addEventListener("htmx:afterRequest", ({ detail }) => {
  const form = detail.elt;
  if (!form.pendingCheck || detail.xhr.status !== 204) return;
  const { text, submitter } = form.pendingCheck;
  form.checkedText = text;
  setTimeout(() => form.requestSubmit(submitter));
});

document.addEventListener("click", ({ target }) => {
  if (target.matches("[data-theme-switch]")) {
    root.dataset.bsTheme = root.dataset.bsTheme === "dark" ? "light" : "dark";
    localStorage.setItem("theme", root.dataset.bsTheme);
  } else if (target.dataset.language) {
    document.cookie = `intertie-language=${target.dataset.language}; path=/; max-age=31536000`;
    location.reload();
  }
});

document.addEventListener("submit", (event) => {
  const question = event.target.dataset.confirm;
  if (question && !confirm(question)) event.preventDefault();
});

document.addEventListener("keydown", (event) => {
  const field = document.querySelector("[aria-keyshortcuts='/']");
  if (event.key !== "/" || !field || event.target.matches("input, select, textarea")) return;
  event.preventDefault();
  field.focus();
});

/** Move the secret of a one-time link from the address bar into the login form. */
function takeLoginToken(event) {
  const form = document.getElementById("login");
  if (!form || !/^#[0-9a-f./]+$/.test(location.hash)) return;
  const [token, otherToken = ""] = location.hash.slice(1).split("/");
  form.elements.token.value = token;
  form.onsubmit = () => sessionStorage.setItem("otherToken", otherToken);
  history.replaceState(null, "", location.pathname);
  form.hidden = false;
  document.getElementById("login-help").hidden = true;
  form.querySelector("button").focus();
  // The user has just confirmed in the other console. A page of this host could set our cookie anyway.
  const from = document.referrer && new URL(document.referrer);
  const isSameHost = from && from.protocol === location.protocol && from.hostname === location.hostname;
  if (isSameHost && from.port !== location.port && event.type !== "hashchange") form.requestSubmit();
}

/** After signing in with a link to both consoles, continue to the other one. */
function signInToOtherConsole() {
  const token = sessionStorage.getItem("otherToken");
  sessionStorage.removeItem("otherToken");
  const link = document.getElementById("other-console")?.cloneNode();
  if (!token || !link) return;
  link.href = `${link.origin}/login#${token}`;
  link.referrerPolicy = "origin";
  link.click();
}
addEventListener("DOMContentLoaded", signInToOtherConsole);
addEventListener("DOMContentLoaded", takeLoginToken);
addEventListener("hashchange", takeLoginToken);

/** Follows the end of a log, and keeps a bounded part of it. */
class LogTail extends HTMLElement {
  connectedCallback() {
    this.onchange = () => this.follow();
    setTimeout(this.onchange); // A live update adds the children after the element.
  }

  async follow() {
    const form = this.querySelector("form");
    const reader = (this.reader = { final: false });
    this.querySelector("pre").textContent = "";
    while (this.isConnected && reader === this.reader && !reader.final) {
      const query = new URLSearchParams(new FormData(form));
      const options = { headers: { [POLL_HEADER]: "1" } };
      const request = document.hidden ? null : fetch(`${form.dataset.source}?${query}`, options);
      // After a failure the page shows its banner, and the next round tries again.
      const response = await request?.catch(() => null);
      const part = await response?.json().catch(() => null);
      const waitMs = Math.max(LOG_POLL_MS, Number(response?.headers.get(POLL_HEADER) ?? 0));
      if (part && reader === this.reader) this.show(part, reader);
      await new Promise((resolve) => setTimeout(resolve, waitMs));
    }
  }

  show(part, reader) {
    const [pre, problem] = [this.querySelector("pre"), this.querySelector("[data-problem]")];
    reader.final = part.final;
    problem.hidden = !part.error;
    problem.firstElementChild.textContent = part.error ?? "";
    pre.hidden = Boolean(part.error) && !pre.textContent;
    if (!part.text) return;
    const isAtEnd = pre.scrollTop + pre.clientHeight >= pre.scrollHeight - 8;
    const text = part.skipped ? `${this.dataset.skipped}\n${part.text}` : part.text;
    if (text === pre.textContent) return;
    if (text.startsWith(pre.textContent)) pre.append(text.slice(pre.textContent.length));
    else if (isAtEnd) pre.textContent = text;
    else reader.final = false; // The lines must not move while the user reads earlier ones.
    if (isAtEnd) pre.scrollTop = pre.scrollHeight;
  }
}
addEventListener("DOMContentLoaded", () => customElements.define("log-tail", LogTail));
