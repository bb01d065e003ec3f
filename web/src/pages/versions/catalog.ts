import { useList } from '@/api/live';
import { resource, type ObjectOf } from '@/api/resources';

export type KubernetesVersion = ObjectOf<'dev.hanse.v1.KubernetesVersion'>;

export const VERSIONS = resource<KubernetesVersion>('hanse.dev/v1', 'KubernetesVersion', 'kubernetesversions');

export const hasEnded = ({ spec }: KubernetesVersion) => Date.parse(spec?.endOfLife ?? '') <= Date.now();

const minorOf = (version: string) => version.split('.', 2).join('.');

/** Returns a function that tells whether a version, such as `1.34` or `1.34.3`, is past its end of life. */
export function useEndOfLife(): (version: string) => boolean {
  const dated = useList(VERSIONS).items.filter(({ spec }) => spec?.endOfLife);
  dated.sort((a, b) => b.metadata.name.localeCompare(a.metadata.name, 'en', { numeric: true }));
  return (version) => {
    const related = dated.filter(({ metadata }) => minorOf(metadata.name) === minorOf(version));
    const entry = related.find(({ metadata }) => metadata.name === version) ?? related[0];
    return entry !== undefined && hasEnded(entry);
  };
}

/** Returns a function that tells whether a release, such as `1.34.3`, is withdrawn. */
export function useWithdrawn(): (version: string) => boolean {
  const { items } = useList(VERSIONS);
  return (version) => items.some(({ metadata, spec }) => metadata.name === version && spec?.withdrawal !== undefined);
}
