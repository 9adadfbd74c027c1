// Call the federation and the gateways of regions. docs/tasks/node.md explains the variables.
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Readable } from "node:stream";
import { fileURLToPath } from "node:url";

import grpc from "@grpc/grpc-js";
import protoLoader from "@grpc/proto-loader";

export function variable(name) {
  if (!process.env[name]) throw new Error(`Set the environment variable ${name}.`);
  return process.env[name];
}

const services = ["federation/v1/task", "federation/v1/blob", "federation/v1/secret", "regional/v1/payload"];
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

const identity = (file) => readFileSync(join(variable("IDENTITY"), file));

// Return an object with a function for each RPC. A stream is an iterable, and a response a promise.
function connect(address, serverName, trust, metadata) {
  const credentials = grpc.credentials.createSsl(trust, identity("key.pem"), identity("cert.pem"));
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

export const federation = connect(variable("FEDERATION"), variable("SERVER_NAME"), identity("trust.pem"), new grpc.Metadata());

// Connect to a region's gateway for one project or task. The capability lasts 15 minutes.
export async function gateway(region, scope, name) {
  const access = await federation.IssueCapability({ region, scope, name });
  const metadata = new grpc.Metadata();
  metadata.set("intertie-capability-bin", access.capability);
  const serverName = variable("SERVER_NAME").replace(/^federation/, `scheduler.${region}`);
  return connect(access.gateway.address, serverName, Buffer.from(access.gateway.trustPem), metadata);
}
