// Follow the pinned keys to their successors. See "Key successions" in docs/billing/metering.md.
// A key is written as "NAME BASE64": a vkey without its ID, which follows from the rest.
import assert from "node:assert";
import { createPublicKey, verify, X509Certificate } from "node:crypto";
import fs from "node:fs";

const FILE = "key.successions";
const base64 = (text) => Buffer.from(text, "base64");
const fromVkey = (vkey) => vkey.replace(/\+.{8}\+/, " ");
const nameOf = (key) => key.split(" ")[0];
const bytesOf = (key) => base64(key.split(" ")[1]);
const keyOf = (name, type, raw) => `${name} ${Buffer.concat([Buffer.of(type), raw]).toString("base64")}`;
const lastWords = (file, first) => fs.readFileSync(file, "utf8").split("\n").map((line) => line.split(" ")).filter(([word]) => word === first).map((words) => words.at(-1));
const saved = () => (fs.existsSync(FILE) ? JSON.parse(fs.readFileSync(FILE)) : []);

export function isSigned(key, message, signature) {
  const jwk = { kty: "OKP", crv: "Ed25519", x: bytesOf(key).subarray(1).toString("base64url") };
  return verify(null, Buffer.from(message), createPublicKey({ key: jwk, format: "jwk" }), signature.subarray(-64));
}

// A key of type 1 signs the text of a note. A witness, of type 4, puts the time before it.
export function hasSignedNote(key, note, text) {
  const signatures = note.split("\n\n")[1].trim().split("\n").map((line) => base64(line.split(" ")[2]));
  const message = (signature) => (bytesOf(key)[0] === 4 ? `cosignature/v1\ntime ${signature.readBigUInt64BE(4)}\n${text}` : text);
  return signatures.some((signature) => isSigned(key, message(signature), signature));
}

function parse(statement) {
  if (!statement.startsWith("-----BEGIN")) {
    const [type, old, next] = statement.split("\n");
    const isValid = type === "intertie log key rotation v1" && hasSignedNote(fromVkey(old), statement, `${type}\n${old}\n${next}\n`);
    assert(isValid && nameOf(fromVkey(old)) === nameOf(fromVkey(next)), "A key rotation is not signed by its old key.");
    return { old: fromVkey(old), next: fromVkey(next), revoked: [] };
  }
  const certificate = new X509Certificate(statement);
  const keysIn = (verb) => [...certificate.subjectAltName.matchAll(new RegExp(`intertie:${verb}:([^, "]+)`, "g"))].map((match) => fromVkey(match[1]));
  const [old] = keysIn("succeeds");
  const raw = Buffer.from(certificate.publicKey.export({ format: "jwk" }).x, "base64url");
  return { old, next: keyOf(nameOf(old), bytesOf(old)[0], raw), revoked: keysIn("revokes"), certificate };
}

// Save the new statements of GetTrustFile. `rootsPem` is the content of trust.pem.
export function learn(statements, rootsPem) {
  const roots = rootsPem.match(/-----BEGIN[^]+?-----END CERTIFICATE-----/g).map((pem) => new X509Certificate(pem));
  const known = saved();
  const added = statements.filter((statement) => {
    if (known.includes(statement)) return false;
    const { certificate, revoked } = parse(statement);
    if (!certificate || roots.some((root) => certificate.verify(root.publicKey))) return true;
    assert(!revoked.some((key) => trusted(nameOf(key)).includes(key)), "No known root CA has signed a revocation.");
    return false;
  });
  if (added.length === 0) return;
  fs.writeFileSync(`${FILE}.${process.pid}`, JSON.stringify([...known, ...added]), { flush: true });
  fs.renameSync(`${FILE}.${process.pid}`, FILE);
}

function pinned(kind) {
  if (kind === "grant") return lastWords("grant.keys", "grant-key").map((hex) => keyOf("grant", 1, Buffer.from(hex, "hex")));
  return lastWords("trust.policy", kind).map(fromVkey);
}

export const names = (kind) => [...new Set(pinned(kind).map(nameOf))];

// Return the keys to trust for "grant", for the origin of a log, or for the name of a witness.
export function trusted(name) {
  const statements = saved().map(parse);
  const revoked = new Set(statements.flatMap((each) => each.revoked));
  const own = (name === "grant" ? pinned("grant") : [...pinned("log"), ...pinned("witness")]).filter((key) => nameOf(key) === name);
  const successors = (matches) => [...new Set(statements.filter(matches).map((each) => each.next))].filter((key) => !revoked.has(key));
  const replacements = successors((each) => each.revoked.some((key) => own.includes(key)));
  assert(replacements.length < 2, `${name}: a key has two successors`);
  const chain = replacements.length > 0 ? replacements : own.filter((key) => !revoked.has(key));
  for (const key of chain) {
    const next = successors((each) => each.old === key);
    const unseen = next.filter((each) => !chain.includes(each));
    assert(next.length < 2 && (unseen.length === 0 || key === chain.at(-1)), `${name}: a key has two successors`);
    chain.push(...unseen);
  }
  return chain;
}
