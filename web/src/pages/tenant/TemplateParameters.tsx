import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { apiPath, PROJECTS, type Tenant } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { Loading, Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { findCondition, projectOf } from '@/lib/tenant';
import type { ProjectTemplates } from '../create-tenant/catalog';
import { ParameterFields } from '../create-tenant/ParameterFields';
import { parametersOf } from '../create-tenant/versions';
import { isSpace } from './tenant';

/** Returns the templates that the project of a tenant cluster or a space allows. */
export function useTemplates(tenant: Tenant) {
  const path = apiPath(PROJECTS, { name: projectOf(tenant), subresource: 'templates' });
  return useQuery({
    // The subresource cannot be watched, but the condition changes when the template does.
    queryKey: [path, findCondition(tenant, 'TemplateSynced')?.message],
    queryFn: () => request<ProjectTemplates>(path),
    select: (all) => (isSpace(tenant) ? all.spaceTemplates : all.virtualClusterTemplates) ?? [],
    placeholderData: (previous) => previous,
  });
}

/** The fields for the parameters of the template and version that the draft names. */
export function TemplateParameters({ tenant, editor }: { tenant: Tenant; editor: Editor<Tenant> }) {
  const { data, error } = useTemplates(tenant);
  if (!data && !error) return <Loading />;

  const { templateRef, parameters } = editor.draft.spec ?? {};
  const template = data?.find(({ metadata }) => metadata.name === templateRef?.name);
  if (!template) {
    return (
      <Notice tone="neutral" title="The parameters cannot be shown">
        {error
          ? sentence(error.message)
          : `The template ${templateRef?.name} does not exist, or the project does not allow it. Choose another${isSpace(tenant) ? '' : ' under Upgrade'}.`}
      </Notice>
    );
  }

  return (
    <ParameterFields
      parameters={parametersOf(template, templateRef?.version)}
      value={parameters ?? ''}
      onChange={(text) => editor.set('spec.parameters', text || undefined)}
      errorAt={editor.errorAt}
    />
  );
}
