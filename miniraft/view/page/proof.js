// Makes the server prove that it knows the link's secret, before the page sends it that secret again. While the server
// is stopped, any user of the machine may listen on its port. `view/web/guard.py` has the other half.

const RETRY_MS = 1000;
const LONGEST_ANSWER_MS = 5000;
const CHALLENGE_BYTES = 16;
const STRANGER_WORDS = {
  headline: "this link is out of date",
  mode: "✕ not connected: the server has a new secret, or is another program; open the current link",
  style: "bad",
};
let isStranger = false;

/** Returns what the header says while a server answers without the proof, and otherwise null. */
export const strangerWords = () => (isStranger ? STRANGER_WORDS : null);

/** @param {Uint8Array} bytes */
const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

/** @param {string} challenge */
async function expectedProof(challenge) {
  const encoder = new TextEncoder();
  const secret = encoder.encode(new URLSearchParams(location.search).get("secret") ?? "");
  const key = await crypto.subtle.importKey("raw", secret, { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
  return toHex(new Uint8Array(await crypto.subtle.sign("HMAC", key, encoder.encode(`${location.host} ${challenge}`))));
}

/**
 * @param {string} answer
 * @param {string} challenge
 */
async function isProof(answer, challenge) {
  if (crypto.subtle) return answer === (await expectedProof(challenge));
  // Without TLS, browsers offer their cryptography only on loopback. Elsewhere the page can only try its secret.
  const request = fetch(location.href, { method: "HEAD", signal: AbortSignal.timeout(LONGEST_ANSWER_MS) });
  return request.then((response) => response.ok).catch(() => false);
}

async function isOurServer() {
  const challenge = toHex(crypto.getRandomValues(new Uint8Array(CHALLENGE_BYTES)));
  const answer = await fetch(`/proof?challenge=${challenge}`, { signal: AbortSignal.timeout(LONGEST_ANSWER_MS) })
    .then((response) => response.text())
    .catch(() => null);
  const isOurs = answer !== null && (await isProof(answer, challenge));
  isStranger = answer !== null && !isOurs;
  return isOurs;
}

/**
 * Resolves once the server is back. It never loads a stranger's page, which could read the secret in the tab's history.
 * @param {() => void} stillLost is called after each failed attempt
 */
export async function serverIsBack(stillLost) {
  for (;;) {
    await new Promise((done) => setTimeout(done, RETRY_MS));
    if (await isOurServer()) return;
    stillLost();
  }
}
