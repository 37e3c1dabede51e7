// Keeps the page live, runs searches, and asks for confirmation before an action.
"use strict";

const EVERY = 2000;
const byId = (id) => document.getElementById(id);
const main = document.querySelector("main");
// Paths are relative to the overview, which a proxy may serve below a prefix.
const root = new URL("..", document.currentScript.src);
// fetch rejects a URL with credentials. The browser remembers those of the page's own URL.
root.username = root.password = "";
const request = (path, options) => fetch(new URL(path, root), {
    cache: "no-store", headers: { "Content-Type": "application/json" }, signal: AbortSignal.timeout(12000), ...options,
});

/** Makes `from` look like `to`. Keeps focus, selection, open folds and the content of `data-keep` elements. */
function turn(from, to) {
    if (from.nodeName !== to.nodeName) return from.replaceWith(to);
    if (from.nodeType !== Node.ELEMENT_NODE) {
        if (from.data !== to.data) from.data = to.data;
        return;
    }
    if (from.nodeName === "DETAILS") to.open = from.open;
    for (const { name, value } of to.attributes) if (from.getAttribute(name) !== value) from.setAttribute(name, value);
    if (to.hasAttribute("data-keep")) return;
    for (const { name } of [...from.attributes]) if (!to.hasAttribute(name)) from.removeAttribute(name);
    turnChildren(from, to);
}

/** Children with an id keep their element wherever they go. */
function turnChildren(from, to) {
    let at = from.firstChild;
    for (const next of [...to.childNodes]) {
        const same = next.id ? [...from.children].find((child) => child.id === next.id) : at?.id ? null : at;
        if (!same) {
            from.insertBefore(next, at);
            continue;
        }
        if (same === at) at = at.nextSibling;
        else from.insertBefore(same, at);
        turn(same, next);
    }
    while (at) {
        const gone = at;
        at = at.nextSibling;
        gone.remove();
    }
}

function patch(element, fresh) {
    const focused = document.activeElement;
    turnChildren(element, fresh);
    if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
}

const isHtml = (answer) => answer.headers.get("Content-Type")?.startsWith("text/html");
const messageOf = async (answer) => (await answer.json().catch(() => ({}))).message;

/** The HTML of an answer. The page of a deleted connector is a 404 that is shown too. */
async function part(answer) {
    const template = document.createElement("template");
    if (isHtml(answer)) template.innerHTML = await answer.text();
    if (answer.ok || template.content.querySelector("main#text")) return template.content;
    throw new Error(await messageOf(answer) || `HTTP ${answer.status}`);
}

async function refresh() {
    try {
        const answer = await request(main.dataset.live);
        if (answer.status === 401) return showNotice("sign-in");
        const fresh = await part(answer);
        const title = fresh.querySelector("title:not(svg title)")?.textContent;
        patch(main, fresh.querySelector("main") ?? fresh);
        document.title = title ?? `${main.querySelector("h1").textContent} – walpost`;
        loadLetters();
        renewSearch();
        showNotice(null);
    } catch (error) {
        showNotice(error.name === "TimeoutError" && await asksForPassword() ? "sign-in" : "unreachable");
    }
}

/** A request also times out while the browser shows its password prompt. One without credentials never prompts. */
async function asksForPassword() {
    const answer = await request("page/style.css", { credentials: "omit", signal: AbortSignal.timeout(EVERY) }).catch(() => null);
    return answer?.status === 401;
}

/** The id of the template that is shown instead of the content. */
let shownNotice = null;

/** An old verdict may be wrong by now, so the notice replaces the content and the title. */
function showNotice(id) {
    if (id === shownNotice) return;
    shownNotice = id;
    const notice = byId("old");
    notice.hidden = !id;
    main.hidden = !!id;
    if (!id) return notice.replaceChildren();
    notice.replaceChildren(byId(id).content.cloneNode(true));
    byId("old-time").textContent = byId("time")?.textContent ?? "unknown";
    // Without the outdated credentials that the page's URL may have.
    notice.querySelector("a")?.setAttribute("href", location.origin + location.pathname);
    document.title = `${byId(id).dataset.title} – walpost`;
}

async function live() {
    // Each further request would open the browser's password prompt again.
    if (!document.hidden && shownNotice !== "sign-in") await refresh();
    setTimeout(live, EVERY);
}

/** Listing reads the whole topic, so it happens when the count changes, after an action, and once a minute. */
const listed = { version: null, busy: false };
async function loadLetters() {
    const list = byId("letters-part");
    const version = `${list?.dataset.pending} ${Math.floor(performance.now() / 60000)}`;
    if (!list || listed.busy || version === listed.version) return;
    Object.assign(listed, { version, busy: true });
    try {
        patch(list, await part(await request(list.dataset.list)));
    } catch (error) {
        list.textContent = error.message;
        listed.version = null;
    }
    listed.busy = false;
}

/** The id or key travels in the body, because URLs end up in logs. 202 means that the search continues. */
async function locate(body) {
    let answer;
    do answer = await request(byId("find-form").dataset.search, { method: "POST", body }); while (answer.status === 202);
    return part(answer);
}

/** `shown` is the search whose result is on the page, and `renewal` its running repetition. */
const searches = { shown: null, renewal: null, actions: 0 };
/** Changes when a result has probably become outdated. */
const circumstances = () =>
    `${searches.actions} ${document.querySelector("#head .state")?.textContent} ${byId("letters-part")?.dataset.pending}`;

// The user may have resent the event in a terminal.
window.addEventListener("focus", () => { searches.actions += 1; });

async function search(form) {
    if (form.ariaBusy) return;
    const body = JSON.stringify({ text: byId("find-text").value });
    form.ariaBusy = "true";
    searches.shown = null;
    byId("found").textContent = "Searching the outbox and Kafka …";
    // The process runs one search at a time.
    await searches.renewal;
    const began = performance.now();
    const version = circumstances();
    try {
        byId("found").replaceChildren(await locate(body));
        searches.shown = { body, version, changed: began, began, ended: performance.now() };
    } catch (error) {
        byId("found").textContent = `The search failed: ${error.message}`;
    }
    form.ariaBusy = null;
}

/**
 * Repeats the search while an event has yet to arrive. A search may read whole topics, so it rests
 * three times as long as it took, and the intervals double until the circumstances change.
 */
function renewSearch() {
    const { shown } = searches;
    if (!shown || searches.renewal || !document.querySelector("#found [data-open]")) return;
    const now = performance.now();
    const version = circumstances();
    const hasChanged = version !== shown.version;
    const rest = Math.max(3 * (shown.ended - shown.began), hasChanged ? 0 : shown.began - shown.changed);
    if (now < shown.ended + rest) return;
    Object.assign(shown, { version, began: now, changed: hasChanged ? now : shown.changed });
    // After a failure, the earlier result stays with its time.
    searches.renewal = locate(shown.body).catch(() => null).then((fresh) => {
        if (searches.shown === shown && fresh?.getElementById("found-scope")) patch(byId("found"), fresh);
        shown.ended = performance.now();
        searches.renewal = null;
    });
}

function say(text) {
    byId("said").textContent = text;
    setTimeout(() => { if (byId("said").textContent === text) byId("said").textContent = ""; }, 8000);
}

/** Shows what `button` would do; only the second button does it. */
function ask(button) {
    const { method, path, body, of, effect, grave } = button.dataset;
    const label = button.textContent;
    byId("ask-title").textContent = `${label} ${of}?`;
    byId("ask-effect").textContent = effect;
    byId("ask-error").textContent = "";
    const confirm = byId("ask-do");
    confirm.textContent = label;
    confirm.className = grave === undefined ? "main" : "grave";
    confirm.disabled = false;
    confirm.onclick = async () => {
        confirm.disabled = true;
        byId("ask-error").textContent = "";
        try {
            const answer = await request(path, { method, body });
            const message = await messageOf(answer);
            if (!answer.ok) throw new Error(message || `HTTP ${answer.status}`);
            byId("ask").close();
            say(message || `${label} ${of}: done`);
        } catch (error) {
            byId("ask-error").textContent = error.message;
            confirm.disabled = false;
        }
        listed.version = null;
        searches.actions += 1;
        refresh();
    };
    byId("ask").showModal();
}

document.addEventListener("click", ({ target }) => {
    const button = target.closest("button");
    if (button?.dataset.path) ask(button);
    else if (button?.dataset.close !== undefined) button.closest("dialog").close();
});
document.addEventListener("submit", (event) => {
    event.preventDefault();
    search(event.target);
});
document.addEventListener("visibilitychange", () => { if (!document.hidden) refresh(); });
document.body.classList.add("live");
loadLetters();
setTimeout(live, EVERY);
