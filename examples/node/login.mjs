// Get a certificate with the secret of a service account. The comment on CredentialService in proto/ has the steps.
import { createHash, generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import tls from "node:tls";

// Return the root with the given pin from a server's certificate chain. Nothing is sent on this connection.
async function fetchRoot(address, pin) {
  const [, host, port] = address.match(/^\[?(.*?)\]?:(\d+)$/);
  const socket = tls.connect({ host, port, ALPNProtocols: ["h2"], rejectUnauthorized: false });
  await once(socket, "secureConnect");
  let cert = socket.getPeerX509Certificate();
  socket.destroy();
  for (; cert; cert = cert.issuerCertificate) {
    const digest = createHash("sha256").update(cert.publicKey.export({ type: "spki", format: "der" })).digest("hex");
    if (digest === pin && cert.verify(cert.publicKey)) return cert;
  }
  throw new Error(`${address} is not trusted: its root does not match the secret.`);
}

// `connect` takes an address, a server name and the trusted root, and returns the methods of that server.
export async function login(secret, connect) {
  const [, pin, joinPorts] = secret.trim().match(/\.(\w{64})@(.+)$/) ?? [];
  if (!pin) throw new Error("Set INTERTIE_CREDENTIAL to the whole secret of a service account.");
  const probes = joinPorts.split(",").map(async (address) => [address, await fetchRoot(address, pin)]);
  const [joinPort, root] = await Promise.any(probes).catch((all) => Promise.reject(all.errors[0]));
  const trustDomain = root.subjectAltName.replace("URI:spiffe://", "");
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const join = connect(joinPort, `federation.${trustDomain}`, Buffer.from(root.toString()));
  const publicKeyPem = Buffer.from(publicKey.export({ type: "spki", format: "pem" }));
  const { subject, credentials, federation } = await join.Refresh({ secret, publicKeyPem });
  return {
    trustDomain,
    project: subject.split("/")[4],
    endpoint: federation.endpoints[0],
    trust: credentials.trustPem,
    key: Buffer.from(privateKey.export({ type: "pkcs8", format: "pem" })),
    chain: Buffer.concat([credentials.certPem, credentials.chainPem]),
    renewAt: (Date.now() + credentials.expireTime.seconds * 1000) / 2,
  };
}
