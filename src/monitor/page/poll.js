// Asks the node for the overview each second, with one request at a time, and not while the page is hidden.

const PERIOD_MS = 1000;
const TIMEOUT_MS = 5000;
// The statuses for wrong credentials, and for too many attempts.
const REFUSALS = [401, 429];

export class Poller {
  // The header with the credentials. It is kept nowhere else, so a reload signs out.
  #authorization = null;
  #request = null;
  #timer = null;
  #handlers;

  // `onOverview` gets each overview. `onFailure` and `onRefusal` get a reason, which is empty without an answer.
  constructor(handlers) {
    this.#handlers = handlers;
    document.addEventListener("visibilitychange", () => this.restart());
  }

  get isSignedIn() {
    return this.#authorization !== null;
  }

  signIn(user, password) {
    const bytes = new TextEncoder().encode(`${user}:${password}`);
    this.#authorization = `Basic ${btoa(String.fromCharCode(...bytes))}`;
    this.restart();
  }

  signOut() {
    this.#authorization = null;
    this.restart();
  }

  // Abandons the present request, and asks at once.
  restart() {
    clearTimeout(this.#timer);
    this.#request?.abort();
    this.#request = null;
    if (!document.hidden) this.#poll();
  }

  async #poll() {
    const startMs = performance.now();
    const request = new AbortController();
    this.#request = request;
    const answer = await ask(request, this.#authorization);
    if (this.#request !== request) return;
    this.#timer = setTimeout(() => this.#poll(), PERIOD_MS - (performance.now() - startMs));
    if (answer.overview) {
      this.#handlers.onOverview(answer.overview);
    } else if (this.isSignedIn && REFUSALS.includes(answer.status)) {
      // Refused credentials are not sent again, because each attempt counts as a failed login.
      this.signOut();
      this.#handlers.onRefusal(answer.reason);
    } else {
      this.#handlers.onFailure(answer.reason);
    }
  }
}

async function ask(request, authorization) {
  const timeout = setTimeout(() => request.abort(), TIMEOUT_MS);
  try {
    const headers = authorization ? { Authorization: authorization } : {};
    const response = await fetch("overview.json", { headers, cache: "no-store", signal: request.signal });
    if (response.ok) return { overview: await response.json() };
    // The node gives its reasons as text. A proxy's error page is of no use here.
    const isText = response.headers.get("Content-Type")?.startsWith("text/plain");
    return {
      status: response.status,
      reason: isText ? (await response.text()).trim() : `HTTP status ${response.status}`,
    };
  } catch {
    return { reason: "" };
  } finally {
    clearTimeout(timeout);
  }
}
