import { getIn } from '@/lib/json';
import { parseYamlMapping } from '@/lib/yaml';

/** Returns true if a `vcluster.yaml` is known to have no private nodes. The server judges one that cannot be parsed. */
export function lacksPrivateNodes(values = ''): boolean {
  try {
    return !getIn(parseYamlMapping(values), 'privateNodes.enabled');
  } catch {
    return false;
  }
}
