import { Drawer, Select, Stack } from '@mantine/core';
import { FolderKanban } from 'lucide-react';
import { Fragment, useState, type ReactNode } from 'react';
import { useList } from '@/api/live';
import { PROJECTS, type Project, type Resource } from '@/api/resources';
import { EmptyState, ErrorState, Loading } from '@/components/states';
import { useProjectChoice } from '../create-tenant/catalog';

interface ProjectDrawerProps {
  title: string;
  /** The kind of the new object. */
  resource: Resource;
  /** The project that is selected at first. */
  initial?: string;
  onClose: () => void;
  /** Renders the form, which starts again when the project changes. */
  children: (project: Project) => ReactNode;
}

/** A drawer in which the user chooses a project, and creates an object in it. */
export function ProjectDrawer({ title, resource, initial, onClose, children }: ProjectDrawerProps) {
  const [chosen, choose] = useState(initial);
  const projects = useList(PROJECTS);
  const { project, loading } = useProjectChoice(projects.items, chosen, resource);
  // A project that is created meanwhile must not replace the choice.
  if (project && !loading && chosen !== project.metadata.name) choose(project.metadata.name);

  const content = () => {
    if (projects.loading || loading) return <Loading />;
    if (projects.error) return <ErrorState error={projects.error} />;
    if (!project) {
      return (
        <EmptyState icon={FolderKanban} title="No projects">
          Ask an administrator to add you to one.
        </EmptyState>
      );
    }

    return (
      <Stack gap="sm">
        <Select
          label="Project"
          maw={260}
          searchable
          data={projects.items.map(({ metadata }) => metadata.name)}
          value={project.metadata.name}
          onChange={(name) => name && choose(name)}
        />
        <Fragment key={project.metadata.name}>{children(project)}</Fragment>
      </Stack>
    );
  };

  return (
    <Drawer opened onClose={onClose} title={title} size="min(960px, 92vw)" closeOnClickOutside={false}>
      {content()}
    </Drawer>
  );
}
