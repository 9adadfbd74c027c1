// Keep a verified copy of the metering logs, and compare an invoice with it.
// Usage: node metering.mjs follow | reconcile NUMBER    See docs/billing/billing-systems.md.
import assert from "node:assert";
import { createHash } from "node:crypto";
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import grpc from "@grpc/grpc-js";
import protoLoader from "@grpc/proto-loader";

import { hasSignedNote, isSigned, learn, names, trusted } from "./keys.mjs";

const variable = (name) => process.env[name] ?? assert.fail(`Set ${name}.`);
const base64 = (text) => Buffer.from(text, "base64");
const hash = (prefix, data) => createHash("sha256").update(Buffer.of(prefix)).update(data).digest("hex");
const parent = (left, right) => hash(1, Buffer.from(left + right, "hex"));
const rootOf = (tree) => tree.hashes.reduceRight((right, left) => parent(left, right));

function connect() {
  const includeDirs = [fileURLToPath(new URL("../../proto", import.meta.url))];
  const definition = protoLoader.loadSync("intertie/api/metering/v1/metering_service.proto", { includeDirs });
  const { MeteringService } = grpc.loadPackageDefinition(definition).intertie.api.metering.v1;
  const files = ["trust", "key", "cert"].map((name) => fs.readFileSync(`${variable("IDENTITY")}/${name}.pem`));
  const options = { "grpc.ssl_target_name_override": variable("SERVER_NAME"), "grpc.keepalive_time_ms": 60_000 };
  return new MeteringService(variable("FEDERATION"), grpc.credentials.createSsl(...files), options);
}

async function updateKeys() {
  const client = connect();
  const response = await promisify(client.GetTrustFile).call(client, {}).finally(() => client.close());
  learn(response.successions ?? [], fs.readFileSync(`${variable("IDENTITY")}/trust.pem`, "utf8"));
}

async function* call(method, request) {
  const client = connect();
  try {
    yield* client[method](request);
  } finally {
    client.close();
  }
}

// An RFC 6962 tree, of which only the roots of the complete subtrees are kept.
function append(tree, leaf) {
  let node = hash(0, leaf);
  for (let n = tree.size++; n % 2 === 1; n = (n - 1) / 2) node = parent(tree.hashes.pop(), node);
  tree.hashes.push(node);
}

async function verifyCheckpoint(note, origin, tree) {
  const body = `${origin}\n${tree.size}\n${Buffer.from(rootOf(tree), "hex").toString("base64")}\n`;
  const signedBy = (name) => trusted(name).some((key) => hasSignedNote(key, note, body));
  if (!(signedBy(origin) && names("witness").some(signedBy))) await updateKeys();
  assert(signedBy(origin), `${origin}: no trusted key signed these records`);
  assert(names("witness").some(signedBy), `${origin}: not cosigned`);
}

async function copy(origin, region, file) {
  const path = `${region}.cursor`;
  const state = fs.existsSync(path) ? JSON.parse(fs.readFileSync(path)) : { size: 0, hashes: [], bytes: 0, cursor: "" };
  let isFirst = true;
  await updateKeys();
  for await (const { page, checkpoint } of call("FollowEntries", { origin, cursor: Buffer.from(state.cursor) })) {
    if (isFirst) fs.ftruncateSync(file, state.bytes); // Drop what an interrupted call left unverified.
    isFirst = false;
    for (const entry of page?.entries ?? []) {
      assert(entry.length > 0, "A record is hidden. Use an identity with the role billing-reader.");
      append(state, entry);
      fs.appendFileSync(file, Buffer.concat([entry, Buffer.from("\n")]));
    }
    if (!checkpoint) continue;
    await verifyCheckpoint(String(checkpoint), origin, state);
    fs.fsyncSync(file);
    const next = { ...state, bytes: fs.fstatSync(file).size, cursor: String(checkpoint) };
    fs.writeFileSync(`${path}.new`, JSON.stringify(next), { flush: true });
    fs.renameSync(`${path}.new`, path); // This commits the records and the cursor together.
    console.log(`${region}: ${state.size} records`);
  }
}

async function follow(origin) {
  const region = origin.split("/").at(-2);
  const file = fs.openSync(`${region}.jsonl`, "a");
  for (; ; await sleep(1000)) {
    await copy(origin, region, file).catch((error) => {
      if (!["UNAVAILABLE", "CANCELLED", "INTERNAL", "UNAUTHENTICATED", "RESOURCE_EXHAUSTED"].includes(grpc.status[error.code])) throw error;
      console.error(`${region}: reconnecting after ${error.message}`);
    });
  }
}

async function readInvoice(number) {
  let envelope = "";
  for await (const { data } of call("PullInvoices", { number })) envelope += data;
  const { payload, signatures } = JSON.parse(envelope);
  const type = "application/vnd.intertie.invoice+json";
  const message = `DSSEv1 ${type.length} ${type} ${base64(payload).length} ${base64(payload)}`;
  await updateKeys();
  assert(trusted("grant").some((key) => signatures.some(({ sig }) => isSigned(key, message, base64(sig)))), `${number}: no trusted key signed it`);
  return JSON.parse(base64(payload));
}

async function reconcile(number) {
  const { close, previous, payer, lines, total, currency } = await readInvoice(number);
  const keyOf = (item, month) => [item.region, item.project, month, item.meter].join(" ");
  const excess = new Map(); // The billed quantity minus the recorded one.
  const add = (key, quantity) => excess.set(key, (excess.get(key) ?? 0n) + BigInt(quantity));
  for (const line of lines) if (line.kind !== "credit") add(keyOf(line, line.month), line.quantity);
  for (const [region, { size, root }] of Object.entries(close.logs).filter(([, log]) => log.size > 0)) {
    const tree = { size: 0, hashes: [] };
    for await (const text of (await fs.promises.open(`${region}.jsonl`)).readLines()) {
      append(tree, text);
      const record = JSON.parse(text);
      const month = new Date(record.start_ms ?? 0).toISOString().slice(0, 7);
      const isIn = (each) => tree.size <= each?.logs[region]?.size && month <= each.period;
      const key = keyOf(record, month);
      if (record.payer === payer && excess.has(key) && isIn(close) && !isIn(previous)) add(key, -record.quantity);
      if (tree.size === size) break;
    }
    assert(tree.size === size, `${region}: ${size - tree.size} records are missing. Run follow first.`);
    assert(rootOf(tree) === root, `${region}: the invoice cites other records`);
  }
  const differences = [...excess].filter(([, quantity]) => quantity !== 0n);
  assert(differences.length === 0, `Billed minus recorded:\n${differences.join("\n")}`);
  const minorUnits = (amount) => BigInt(amount.replace(".", ""));
  assert(lines.reduce((sum, line) => sum + minorUnits(line.amount), 0n) === minorUnits(total), "The lines do not add up.");
  console.log(`${number} matches the records: ${total} ${currency}`);
}

try {
  const [command, number] = process.argv.slice(2);
  if (command === "follow") await Promise.all(names("log").map(follow));
  else if (command === "reconcile" && number) await reconcile(number);
  else assert.fail("Usage: node metering.mjs follow | reconcile NUMBER");
} catch (error) {
  console.error(error.message);
  process.exit(1);
}
