// Submit a directory with a secret and a residency rule, follow the log, and download the outputs.
// Usage: node submit.mjs --dir DIR --out NEW_DIR [--within AREA] [--secret NAME] -- COMMAND...
import { createCipheriv, createHash, randomBytes, randomUUID } from "node:crypto";
import fs from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual, parseArgs } from "node:util";

import { status } from "@grpc/grpc-js";

import { TaskSpec, current, gateway, variable } from "./rpc.mjs";

const CHUNK_BYTES = 1 << 20;
// A HELD task waits for its owner, so stop waiting for it too.
const ENDED = ["SUCCEEDED", "FAILED", "CANCELLED", "HELD"].map((state) => `TASK_STATE_${state}`);
const federation = async () => (await current()).federation;
let parent;
const digest = (data) => createHash("sha256").update(data).digest("hex");

// A gateway gets the ciphertext of a restricted secret, and the federation only its key.
async function storeSecret(secret, scope, region, residency) {
  const value = Buffer.from(variable(secret));
  if (!region) return (await federation()).SetSecret({ parent, secret, scope, value });
  const key = randomBytes(32);
  const nonce = randomBytes(12);
  const version = randomBytes(16).toString("hex");
  const cipher = createCipheriv("aes-256-gcm", key, nonce).setAAD(Buffer.from(version));
  const ciphertext = Buffer.concat([nonce, cipher.update(value), cipher.final(), cipher.getAuthTag()]);
  await (await gateway(region, "secrets", parent)).PutCiphertext({ parent, version, ciphertext });
  return (await federation()).SetSecret({ parent, secret, scope, value: key, version, regions: [region], residency });
}

// Upload a file or directory below `root`, and return its entries for `run.files`.
async function upload(server, residency, root, name = "") {
  const local = `${root}/${name}`;
  const stat = fs.lstatSync(local);
  if (stat.isSymbolicLink()) return [{ path: name, symlink: fs.readlinkSync(local) }];
  if (stat.isDirectory()) {
    const files = [];
    for (const child of fs.readdirSync(local)) files.push(...(await upload(server, residency, root, path.posix.join(name, child))));
    return name && files.length === 0 ? [{ path: name, directory: true }] : files;
  }
  if (!stat.isFile()) throw new Error(`${local} is not a regular file. Remove it.`);
  const data = fs.readFileSync(local);
  const blob = { sha256: digest(data), sizeBytes: data.length };
  const [stored] = (await server.StatBlobs({ sha256: [blob.sha256] })).blobs;
  const chunks = [];
  for (let offset = stored.sizeBytes; offset <= data.length; offset += CHUNK_BYTES) {
    chunks.push({ ...blob, offset, data: data.subarray(offset, offset + CHUNK_BYTES) });
  }
  if (!stored.exists) {
    // With the residency, a server in the wrong place refuses the file.
    await server.UploadBlob([{ ...chunks[0], residency }, ...chunks.slice(1)]);
  }
  return [{ path: name, mode: stat.mode & 0o777, ...blob }];
}

// Store the spec at a gateway, and return the spec for the federation, which has placeholders.
async function storePayload(server, region, spec) {
  const serializedSpec = TaskSpec.serialize({ ...spec, payload: { salt: randomBytes(32).toString("hex") } });
  const returned = (await server.StorePayload({ parent, serializedSpec })).spec;
  // This spec has two payload fields. The comment on TaskSpec.payload has their placeholders.
  const sizeBytes = spec.run.files.reduce((sum, file) => sum + (file.sizeBytes ?? 0), 0);
  const files = spec.run.files.length > 0 ? [{ path: "-", sha256: "0".repeat(64), mode: 0o644, sizeBytes }] : [];
  const run = { ...spec.run, command: ["-"], files };
  const expected = { ...spec, run, payload: { sha256: digest(serializedSpec), regions: [region] } };
  if (!isDeepStrictEqual(returned, TaskSpec.deserialize(TaskSpec.serialize(expected)))) {
    throw new Error(`The gateway of ${region} returned a changed spec. Report it to an administrator.`);
  }
  return expected;
}

async function submit({ dir, within, secret: secrets = [] }, command) {
  // Send no payload before this answer. It also applies the project's trust and default residency.
  const { gateways: [region], residency } = await (await federation()).CheckResidency({ parent, spec: { residency: { within } } });
  const secretScope = secrets.length > 0 ? randomBytes(16).toString("hex") : "";
  for (const secret of secrets) await storeSecret(secret, secretScope, region, residency);
  const server = region ? await gateway(region, "upload", parent) : await federation();
  let spec = { name: "from-node", residency, run: { command, secrets, secretScope, files: await upload(server, residency, dir) } };
  if (region) spec = await storePayload(server, region, spec);
  return (await federation()).CreateTask({ parent, spec, requestId: randomUUID() });
}

// The federation and a gateway answer alike, but only a gateway has the results of a stored payload.
const resultsAt = async (task, region) => (task.spec.payload ? gateway(region, "task", task.name) : federation());
const regionOf = (run) => run.holders.at(-1) ?? run.region;

async function follow(task, run, stream, offset = 0, failures = 0) {
  try {
    const server = await resultsAt(task, regionOf(run));
    for await (const chunk of server.ReadTaskLogs({ name: task.name, run: run.n, stream, offset, follow: true })) {
      process[stream].write(chunk.data);
      offset = chunk.offset + chunk.data.length;
      failures = 0;
    }
  } catch (error) {
    if (error.code !== status.UNAVAILABLE || failures >= 30) return console.error(`${stream} is incomplete: ${error.message}`);
    await sleep(1000); // The connection broke, or the capability expired.
    await follow(task, run, stream, offset, failures + 1);
  }
}

// Download and verify the outputs. Those of earlier runs in other regions go to `OUT.run-N`.
async function download(task, region, out, run = 0) {
  const server = await resultsAt(task, region);
  let page;
  do {
    page = await server.ListTaskOutputs({ parent: task.name, run, pageToken: page?.nextPageToken });
    for (const file of page.outputs) {
      const target = path.resolve(out, file.path);
      if (!target.startsWith(out + path.sep)) throw new Error(`${region} lists a path outside ${out}.`);
      fs.mkdirSync(file.directory ? target : path.dirname(target), { recursive: true });
      if (file.symlink) console.error(`skipped the symbolic link ${JSON.stringify(file.path)}`);
      if (file.symlink || file.directory) continue;
      const chunks = await server.ReadTaskOutput({ name: task.name, path: file.path, run: file.run, rank: file.rank }).toArray();
      const data = Buffer.concat(chunks.map((chunk) => chunk.data));
      if (digest(data) !== file.sha256) throw new Error(`${JSON.stringify(file.path)} differs from its listing.`);
      fs.writeFileSync(target, data, { flag: "wx", mode: file.mode & 0o777 });
    }
  } while (page.nextPageToken);
  console.error(`downloaded the outputs to ${out}`);
  for (const other of page.otherRuns) await download(task, other.region, `${out}.run-${other.n}`, other.n);
}

try {
  const one = { type: "string" };
  const many = { type: "string", multiple: true };
  const { values, positionals } = parseArgs({ options: { dir: one, out: one, within: many, secret: many }, allowPositionals: true });
  if (!values.dir || !values.out || fs.existsSync(values.out)) throw new Error("Give --dir, and an --out that does not exist.");
  parent = `projects/${(await current()).project}`;
  let task = await submit(values, positionals);
  console.error(`submitted ${task.name}`);
  let followed = 0;
  while (!ENDED.includes(task.state)) {
    await sleep(500);
    task = await (await federation()).GetTask({ name: task.name });
    for (const run of task.runs.filter((each) => each.n > followed && each.startTime)) {
      await Promise.all([follow(task, run, "stdout"), follow(task, run, "stderr")]);
      followed = run.n;
    }
  }
  console.error([task.state, task.message].filter(Boolean).join(": "));
  if (followed) await download(task, regionOf(task.runs.at(-1)), path.resolve(values.out));
  process.exitCode = task.state === "TASK_STATE_SUCCEEDED" ? 0 : 1;
} catch (error) {
  console.error(error.message);
  process.exitCode = 1;
}
