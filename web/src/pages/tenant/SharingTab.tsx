import { ActionIcon, Button, Input, Select, Text } from '@mantine/core';
import { X } from 'lucide-react';
import { useList } from '@/api/live';
import { ROLES, type Tenant } from '@/api/resources';
import { useCan } from '@/api/session';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { Owner } from '@/components/Owner';
import { Card } from '@/components/Page';
import { Notice } from '@/components/states';
import { projectOf } from '@/lib/tenant';
import { fromOwner, SubjectSelect, toOwner, type Subject } from '../access/SubjectSelect';
import { grantsOf, ruleFor, withRole, type Rule } from './sharing';
import { definitionOf, isSpace, kindOf, nounOf, tenantAction } from './tenant';
import classes from './tenant.module.css';

const RULES = 'spec.extraAccessRules';
/** The entry of an access list that lets its subject take the object over. */
const OFFER = { name: 'ownership-offer', verbs: ['get', 'update', 'patch'], subresources: ['access'] };
const SPACE_ROLES = ['view', 'edit', 'admin'];
/** The roles that every tenant cluster has. */
const BUILT_IN_ROLES = [...SPACE_ROLES, 'cluster-admin'];

export function SharingTab({ tenant }: { tenant: Tenant }) {
  const requires = tenantAction('update', tenant, 'access');
  const editor = { ...useEditor(kindOf(tenant), tenant), requires };
  const { allowed, reason } = useCan(requires);
  const defaultRole = definitionOf(tenant).access?.defaultClusterRole || (isSpace(tenant) ? 'admin' : 'cluster-admin');
  return (
    <Card title="Sharing" description={`Who may use this ${nounOf(tenant)}, apart from the project's administrators.`}>
      <ObjectForm editor={editor}>
        {reason && <Notice tone="neutral">{reason}</Notice>}
        <Shares tenant={tenant} editor={editor} disabled={!allowed} />
        <OtherGrants tenant={tenant} />
        <SubjectSelect
          label="Owner"
          description={`Can change, share and delete it, and has the role ${defaultRole} inside. Choose yourself or your team to take it over.`}
          project={projectOf(tenant)}
          value={fromOwner(editor.draft.spec?.owner)}
          onChange={(owner) => editor.set('spec.owner', toOwner(owner))}
          error={editor.errorAt('spec.owner')}
          disabled={!allowed}
        />
        <Offer tenant={tenant} editor={editor} disabled={!allowed} />
      </ObjectForm>
    </Card>
  );
}

function Offer({ tenant, editor, disabled }: { tenant: Tenant; editor: Editor<Tenant>; disabled: boolean }) {
  const entries = editor.draft.spec?.access ?? [];
  const others = entries.filter(({ name }) => name !== OFFER.name);
  const user = entries.find(({ name }) => name === OFFER.name)?.users?.[0];
  return (
    <>
      <SubjectSelect
        label="Hand over to"
        description="This member can then change it, and become its owner on this page."
        project={projectOf(tenant)}
        only="User"
        value={fromOwner({ user })}
        onChange={({ name }) => editor.set('spec.access', [...others, { ...OFFER, users: [name] }])}
        disabled={disabled}
      />
      {user && (
        <Button variant="default" w="fit-content" disabled={disabled} onClick={() => editor.set('spec.access', others)}>
          Withdraw offer
        </Button>
      )}
    </>
  );
}

function Grantee({ subject }: { subject: Subject }) {
  return <Owner owner={subject.kind === 'User' && subject.name === '*' ? { user: 'All users' } : toOwner(subject)} />;
}

/** Returns the built-in roles, and those defined for tenant clusters if the user may list them. */
function useTenantRoles(tenant: Tenant): string[] {
  const { items } = useList(ROLES, { enabled: useCan({ verb: 'list', resource: ROLES }).allowed });
  if (isSpace(tenant)) return SPACE_ROLES;
  return [...BUILT_IN_ROLES, ...items.filter(({ spec }) => !spec?.management).map(({ metadata }) => metadata.name)];
}

function Shares({ tenant, editor, disabled }: { tenant: Tenant; editor: Editor<Tenant>; disabled: boolean }) {
  const roles = useTenantRoles(tenant);

  const rules = editor.draft.spec?.extraAccessRules ?? [];
  const grants = grantsOf(rules);
  const owner = fromOwner(editor.draft.spec?.owner);
  const setRules = (next: Rule[]) => editor.set(RULES, next.length > 0 ? next : undefined);

  return (
    <>
      <SubjectSelect
        label="Share with"
        description={`Members of the project. They can see the ${nounOf(tenant)} and connect to it, with the Kubernetes role that you choose.`}
        project={projectOf(tenant)}
        value={null}
        exclude={owner ? [...grants, owner] : grants}
        onChange={(subject) => setRules([...rules, ruleFor(subject, 'view')])}
        error={editor.errorAt(RULES)}
        disabled={disabled}
      />
      <ul className={classes.grants} aria-label="Shares">
        {grants.length === 0 && (
          <li>
            <Text c="dimmed">Not shared yet.{!disabled && ' Choose a user or team above.'}</Text>
          </li>
        )}
        {grants.map((grant, index) => (
          <li key={index}>
            <Grantee subject={grant} />
            <Select
              aria-label={`Role of ${grant.name}`}
              w={160}
              placeholder="Default role"
              data={[...new Set([...roles, grant.role])].filter(Boolean)}
              value={grant.role || null}
              onChange={(role) => role && setRules(withRole(rules, grant, role))}
              disabled={disabled}
            />
            <ActionIcon
              aria-label={`Stop sharing with ${grant.name}`}
              onClick={() => setRules(withRole(rules, grant, undefined))}
              disabled={disabled}
            >
              <X size={14} />
            </ActionIcon>
          </li>
        ))}
      </ul>
    </>
  );
}

/** The grants that this form does not edit: those of the definition and of the access list. */
function OtherGrants({ tenant }: { tenant: Tenant }) {
  const source = tenant.spec?.templateRef?.name ? 'the template' : 'spec.template.access';
  const listed = tenant.spec?.access ?? [];
  const grants = [
    ...grantsOf(definitionOf(tenant).access?.rules).map((grant) => ({
      ...grant,
      text: `${grant.role || 'Default role'}, from ${source}`,
    })),
    ...grantsOf(listed).map((grant) => ({
      ...grant,
      text: `${listed[grant.rule]?.verbs?.join(', ')}, from spec.access`,
    })),
  ];

  if (grants.length === 0) return null;
  return (
    <div>
      <Input.Label labelElement="div">Other access</Input.Label>
      <ul className={classes.grants} aria-label="Other access">
        {grants.map((grant, index) => (
          <li key={index}>
            <Grantee subject={grant} />
            <Text c="dimmed">{grant.text}</Text>
          </li>
        ))}
      </ul>
    </div>
  );
}
