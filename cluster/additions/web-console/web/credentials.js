// Turns a kubeconfig into a bearer token. A private key signs the token in the browser: it is neither sent nor stored.

const LIFETIME_SECONDS = 8 * 3600;

export const base64url = bytes => btoa(String.fromCharCode(...new Uint8Array(bytes))).replace(/[+/=]/g, c => ({'+': '-', '/': '_', '=': ''})[c]);

/** Returns the scalar fields of each item of a top-level list, in the block style that kubectl writes. */
function itemsOf(text, list) {
  const block = text.match(new RegExp(`^${list}:[ \\t]*\\n((?:[- \\t].*\\n?|\\n)*)`, 'm'))?.[1] ?? '';
  const indent = block.match(/^ */)[0];
  const fields = item => [...item.matchAll(/^[ \t]*([\w-]+):[ \t]+["']?([^"'\n]*)/gm)].map(([, key, value]) => [key, value.trim()]);
  return block.split(new RegExp(`^${indent}- `, 'm')).slice(1).map(item => Object.fromEntries(fields(item)));
}

/** Returns the fields of the user of the current context. */
function userOf(text) {
  const isJson = text.trimStart().startsWith('{');
  const parsed = isJson ? JSON.parse(text) : {'current-context': text.match(/^current-context:[ \t]*["']?([^"'\s]*)/m)?.[1]};
  const items = (list, field) => isJson ? (parsed[list] ?? []).map(item => ({name: item.name, ...item[field]})) : itemsOf(text, list);
  const name = items('contexts', 'context').find(context => context.name === parsed['current-context'])?.user;
  return items('users', 'user').find(user => user.name === name);
}

function der(tag, ...parts) {
  const content = parts.flat();
  return [tag, ...(content.length < 128 ? [content.length] : content.length < 256 ? [0x81, content.length] : [0x82, content.length >> 8, content.length & 255]), ...content];
}

/** Returns the label and the bytes of the first PEM block that is no list of parameters. */
function pem(data) {
  const [, label, body] = atob(data).match(/-----BEGIN ((?!EC PARAMETERS)[A-Z ]+)-----([^-]+)/);
  return [label, [...atob(body.replace(/\s/g, ''))].map(character => character.charCodeAt(0))];
}

async function sign(keyData, message) {
  const RSA = der(0x30, [6, 9, 42, 134, 72, 134, 247, 13, 1, 1, 1, 5, 0]);
  const P256 = der(0x30, [6, 7, 42, 134, 72, 206, 61, 2, 1, 6, 8, 42, 134, 72, 206, 61, 3, 1, 7]);
  const [label, key] = pem(keyData);
  // Browsers import only PKCS #8, which wraps the older formats.
  const kind = {'RSA PRIVATE KEY': RSA, 'EC PRIVATE KEY': P256}[label];
  const pkcs8 = new Uint8Array(kind ? der(0x30, [2, 1, 0], kind, der(4, key)) : key);
  for (const algorithm of [{name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256'}, {name: 'RSASSA-PKCS1-v1_5', hash: 'SHA-256'}]) {
    const imported = await crypto.subtle.importKey('pkcs8', pkcs8, algorithm, false, ['sign']).catch(() => null);
    if (imported) return crypto.subtle.sign(algorithm, imported, new TextEncoder().encode(message));
  }
  throw new Error('The key of this kubeconfig is neither ECDSA P-256 nor RSA. Sign in with a token.');
}

export async function tokenOfKubeconfig(text) {
  const user = userOf(text.replaceAll('\r', ''));
  if (user?.token) return user.token;
  if (!user?.['client-certificate-data'] || !user['client-key-data']) {
    throw new Error('The current context of this file has no token and no embedded certificate. Try the output of `kubectl config view --minify --flatten`.');
  }
  const expiry = Math.floor(Date.now() / 1000) + LIFETIME_SECONDS;
  const message = `trireme-certificate.${base64url(pem(user['client-certificate-data'])[1])}.${expiry}`;
  return `${message}.${base64url(await sign(user['client-key-data'], message))}`;
}
