import { DeleteItem } from '../DeleteItem';
import { NODE_PROVIDERS, type NodeProvider } from '../kinds';

export function DeleteProvider({ provider, onDeleted }: { provider: NodeProvider; onDeleted?: () => void }) {
  return (
    <DeleteItem
      resource={NODE_PROVIDERS}
      object={provider}
      noun="provider"
      consequence="It must have no machines. Its node types are deleted too, and its pools get no more nodes."
      onDeleted={onDeleted}
    />
  );
}
