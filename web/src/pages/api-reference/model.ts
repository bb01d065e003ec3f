/** The part of an OpenAPI v3 schema that the reference shows. */
export interface Schema {
  $ref?: string;
  type?: string;
  format?: string;
  description?: string;
  enum?: unknown[];
  required?: string[];
  properties?: Record<string, Schema>;
  items?: Schema;
  additionalProperties?: Schema | boolean;
  'x-kubernetes-group-version-kind'?: { kind: string }[];
}

type Schemas = Record<string, Schema>;

export interface OpenApiDocument {
  components: { schemas: Schemas };
  /** Descriptions of the resources that have no schema, by their names in discovery. */
  tags?: { name: string; description: string }[];
}

/** The discovery document of a group. Unlike OpenAPI, it lists all subresources, and the kinds that are not stored. */
export interface Discovery {
  groupVersion: string;
  resources: { name: string; kind: string; namespaced?: boolean; verbs: string[] }[];
}

export interface Field {
  name: string;
  /** Path from the object, as `kubectl explain` takes it. */
  path: string;
  type: string;
  description: string;
  required: boolean;
  /** The allowed values, if they are restricted. */
  values: string[];
  children: Field[];
}

export interface Endpoint {
  /** Path below the management API. */
  path: string;
  methods: string[];
  description?: string;
}

export interface Kind {
  kind: string;
  apiVersion: string;
  /** The API group, or `core`. */
  group: string;
  plural: string;
  namespaced: boolean;
  verbs: string[];
  description: string;
  endpoints: Endpoint[];
  fields: Field[];
}

/** Deepest field that is listed. It ends a schema that refers to itself. */
const MAX_DEPTH = 16;

/** Returns the name of a schema's type, and the schema of its elements if it is a list or a map. */
function unwrap(written: Schema, schemas: Schemas): { type: string; element: Schema } {
  const schema = schemas[written.$ref?.split('/').at(-1) ?? ''] ?? written;
  const inner = schema.items ?? (!schema.properties && schema.additionalProperties);
  if (typeof inner !== 'object') {
    return { type: schema.format === 'date-time' ? 'time' : (schema.type ?? 'any'), element: schema };
  }
  const { type, element } = unwrap(inner, schemas);
  return { type: `${schema.items ? '[]' : 'map[string]'}${type}`, element };
}

function fieldsOf(parent: Schema, schemas: Schemas, parents: string[]): Field[] {
  if (parents.length >= MAX_DEPTH) return [];
  return Object.entries(parent.properties ?? {}).map(([name, schema]) => {
    const { type, element } = unwrap(schema, schemas);
    return {
      name,
      path: [...parents, name].join('.'),
      type,
      description: schema.description ?? element.description ?? '',
      required: parent.required?.includes(name) ?? false,
      values: element.enum?.filter(Boolean).map(String) ?? [],
      children: fieldsOf(element, schemas, [...parents, name]),
    };
  });
}

const COLLECTION_METHODS = { list: 'GET', create: 'POST', deletecollection: 'DELETE' };
const OBJECT_METHODS = { get: 'GET', update: 'PUT', patch: 'PATCH', delete: 'DELETE' };
const SUBRESOURCE_METHODS = { ...OBJECT_METHODS, create: 'POST' };

function endpoint(path: string, verbs: string[], methods: Record<string, string>): Endpoint {
  return { path, methods: Object.entries(methods).flatMap(([verb, method]) => (verbs.includes(verb) ? method : [])) };
}

/** Returns the kinds of one API group. */
export function kindsOf({ groupVersion, resources }: Discovery, document: OpenApiDocument): Kind[] {
  const { schemas } = document.components;
  const describe = (name: string) => document.tags?.find((tag) => tag.name === name)?.description;
  const [group = '', version] = groupVersion.split('/');
  const root = `/${version ? 'apis' : 'api'}/${groupVersion}`;

  return resources
    .filter(({ name }) => !name.includes('/'))
    .map(({ name: plural, kind, namespaced = false, verbs }) => {
      const schema = Object.values(schemas).find((each) => each['x-kubernetes-group-version-kind']?.[0]?.kind === kind);
      const collection = `${root}${namespaced ? '/namespaces/{namespace}' : ''}/${plural}`;
      const subresources = resources.filter(({ name }) => name.startsWith(`${plural}/`));
      const endpoints = [
        endpoint(`${root}/${plural}`, namespaced ? verbs : [], { list: 'GET' }),
        endpoint(collection, verbs, COLLECTION_METHODS),
        endpoint(`${collection}/{name}`, verbs, OBJECT_METHODS),
        ...subresources.map((each) => ({
          ...endpoint(`${collection}/{name}${each.name.slice(plural.length)}`, each.verbs, SUBRESOURCE_METHODS),
          description: describe(each.name),
        })),
      ];

      return {
        kind,
        apiVersion: groupVersion,
        group: version ? group : 'core',
        plural,
        namespaced,
        verbs,
        description: schema?.description ?? describe(plural) ?? '',
        endpoints: endpoints.filter(({ methods }) => methods.length > 0),
        fields: fieldsOf(schema ?? {}, schemas, []),
      };
    });
}

/** Returns the fields and all of their descendants, each parent before its children. */
export function flatten(fields: Field[]): Field[] {
  return fields.flatMap((field) => [field, ...flatten(field.children)]);
}

/** Returns the fields, at any depth, whose path, description or values contain every word. */
export function searchFields(fields: Field[], search: string): Field[] {
  const words = search.toLowerCase().split(/\s+/);
  return flatten(fields).filter(({ path, description, values }) => {
    const text = [path, description, ...values].join(' ').toLowerCase();
    return words.every((word) => text.includes(word));
  });
}
