// An HTTPS receiver that verifies requests with the reference library of the Standard Webhooks specification.
// It prints each verified payload. The file `response` has the status to respond with, or `none`.
const { readFileSync } = require('node:fs');
const { createServer } = require('node:https');
const { text } = require('node:stream/consumers');
const { Webhook } = require('standardwebhooks');

const read = (name) => readFileSync(name, 'utf8').trim();

createServer({ cert: read('cert.pem'), key: read('key.pem') }, async (request, response) => {
  try {
    const payload = new Webhook(read('secret')).verify(await text(request), request.headers);
    if (payload.id !== request.headers['webhook-id']) throw new Error('the IDs differ');
    const status = read('response');
    console.log(JSON.stringify(payload));
    if (status !== 'none') response.writeHead(Number(status), { location: '/elsewhere' }).end();
  } catch {
    response.writeHead(401).end();
  }
}).listen(9000, process.argv[2]);
