// Writes src/api/generated/schemas.ts from OpenAPI v3 documents of the management API.
// Usage: node generate.mjs DOCUMENT.json...
import { readFileSync, writeFileSync } from 'node:fs';
import openapiTS, { astToString } from 'openapi-typescript';

const schemas = {};
for (const file of process.argv.slice(2)) {
  Object.assign(schemas, JSON.parse(readFileSync(file, 'utf8')).components.schemas);
}
const document = { openapi: '3.0.0', info: { title: 'Hanse', version: 'v1' }, paths: {}, components: { schemas } };
const types = await openapiTS(document, { defaultNonNullable: false, emptyObjectsUnknown: true });
const header = '// Generated from the OpenAPI document of the management API. Do not edit.\n';
writeFileSync(new URL('../src/api/generated/schemas.ts', import.meta.url), header + astToString(types));
