// Call the federation and the gateways of regions. docs/tasks/node.md explains INTERTIE_CREDENTIAL.
import { Readable } from "node:stream";
import { fileURLToPath } from "node:url";

import grpc from "@grpc/grpc-js";
import protoLoader from "@grpc/proto-loader";

import { login } from "./login.mjs";

export function variable(name) {
  if (!process.env[name]) throw new Error(`Set the environment variable ${name}.`);
  return process.env[name];
}

const services = ["federation/v1/credential", "federation/v1/task", "federation/v1/blob", "federation/v1/secret", "regional/v1/payload"];
const definition = protoLoader.loadSync(services.map((name) => `intertie/api/${name}_service.proto`), {
  includeDirs: [fileURLToPath(new URL("../../proto", import.meta.url))],
  enums: String,
  longs: Number,
  defaults: true,
});
const methods = Object.entries(definition)
  .filter(([name]) => name.endsWith("Service"))
  .flatMap(([, service]) => Object.entries(service));
export const TaskSpec = definition["intertie.api.federation.v1.TaskSpec"];

// Return an object with a function for each RPC. A stream is an iterable, and a response a promise.
function connect(address, serverName, trust, own = {}, metadata = new grpc.Metadata()) {
  const credentials = grpc.credentials.createSsl(trust, own.key, own.chain);
  const client = new grpc.Client(address, credentials, {
    "grpc.ssl_target_name_override": serverName,
    "grpc.default_authority": serverName,
    "grpc.max_receive_message_length": 64 << 20,
  });
  const bind = (method) => (request) => {
    const rpc = [method.path, method.requestSerialize, method.responseDeserialize];
    if (method.responseStream) return client.makeServerStreamRequest(...rpc, request, metadata);
    return new Promise((resolve, reject) => {
      const done = (error, response) => (error ? reject(error) : resolve(response));
      if (method.requestStream) Readable.from(request).on("error", reject).pipe(client.makeClientStreamRequest(...rpc, metadata, done));
      else client.makeUnaryRequest(...rpc, request, metadata, done);
    });
  };
  return Object.fromEntries(methods.map(([name, method]) => [name, bind(method)]));
}

let session = { renewAt: 0 };

// Return the certificate and the connection to the federation. Both are replaced before they expire.
export async function current() {
  if (Date.now() > session.renewAt) {
    const own = await login(variable("INTERTIE_CREDENTIAL"), connect);
    session = { ...own, federation: connect(own.endpoint, `federation.${own.trustDomain}`, own.trust, own) };
  }
  return session;
}

// Connect to a region's gateway for one project or task. The capability lasts 15 minutes.
export async function gateway(region, scope, name) {
  const own = await current();
  const access = await own.federation.IssueCapability({ region, scope, name });
  const metadata = new grpc.Metadata();
  metadata.set("intertie-capability-bin", access.capability);
  const serverName = `scheduler.${region}.${own.trustDomain}`;
  return connect(access.gateway.address, serverName, Buffer.from(access.gateway.trustPem), own, metadata);
}
