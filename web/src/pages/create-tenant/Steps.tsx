import { Group } from '@mantine/core';
import { Check } from 'lucide-react';
import type { FormEvent, ReactNode } from 'react';
import classes from './create.module.css';

/** The steps, by their name in the URL. */
export const STEPS = { template: 'Template', parameters: 'Parameters', review: 'Review', progress: 'Start' };
export type Step = keyof typeof STEPS;

/** The list of steps. With `onSelect`, the earlier ones are buttons. */
export function Steps({
  current,
  notes = {},
  onSelect,
}: {
  current: Step;
  notes?: Partial<Record<Step, string>>;
  onSelect?: (step: Step) => void;
}) {
  const steps = Object.keys(STEPS) as Step[];
  return (
    <ol className={classes.steps} aria-label="Steps">
      {steps.map((step, index) => {
        const isDone = index < steps.indexOf(current);
        const content = (
          <>
            <span className={classes.stepNumber}>
              {isDone ? <Check size={12} role="img" aria-label="Done:" /> : index + 1}
            </span>
            {STEPS[step]}
            {isDone && notes[step] && <span className={classes.stepNote}>{notes[step]}</span>}
          </>
        );
        return (
          <li key={step} aria-current={step === current ? 'step' : undefined} data-done={isDone || undefined}>
            {isDone && onSelect ? (
              <button type="button" onClick={() => onSelect(step)}>
                {content}
              </button>
            ) : (
              <div>{content}</div>
            )}
          </li>
        );
      })}
    </ol>
  );
}

interface StepFormProps {
  label: string;
  onSubmit: () => void;
  /** Errors that no field shows. */
  notices?: ReactNode;
  buttons: ReactNode;
  children: ReactNode;
}

/** The frame of one step, with its buttons always in view. */
export function StepForm({ label, onSubmit, notices, buttons, children }: StepFormProps) {
  const submit = (event: FormEvent) => {
    event.preventDefault();
    onSubmit();
  };
  return (
    <form className={classes.form} aria-label={label} onSubmit={submit} noValidate>
      <div className={classes.body}>{children}</div>
      <div className={classes.footer}>
        {notices}
        <Group gap="xs" justify="end">
          {buttons}
        </Group>
      </div>
    </form>
  );
}
