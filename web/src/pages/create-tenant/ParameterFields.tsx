import {
  Autocomplete,
  Button,
  NumberInput,
  PasswordInput,
  Select,
  Switch,
  Text,
  Textarea,
  TextInput,
} from '@mantine/core';
import { Notice } from '@/components/states';
import classes from './parameters.module.css';
import {
  describe,
  isTrue,
  keepDeclared,
  parameterField,
  readValues,
  sections,
  withValue,
  type Parameter,
} from './parameters';

export interface ParameterFieldsProps {
  /** The declarations, for example from `parametersOf`. */
  parameters: Parameter[];
  /** The YAML text of `spec.parameters`. */
  value: string;
  onChange: (value: string) => void;
  /** Returns the server's error for a field such as `spec.parameters[team]`. Pass `editor.errorAt`. */
  errorAt?: (field: string) => string | undefined;
  disabled?: boolean;
}

/** The form for a template's parameters. An empty field means that the default applies. */
export function ParameterFields({ parameters, value, onChange, errorAt, disabled }: ParameterFieldsProps) {
  const values = readValues(value);
  if (!values) {
    return <Notice tone="warning">The parameters must be a YAML mapping from names to single values.</Notice>;
  }

  const unknown = [...values.keys()].filter((name) => !parameters.some(({ variable }) => variable === name));
  const removeUnknown = (
    <Button variant="default" disabled={disabled} onClick={() => onChange(keepDeclared(value, parameters))}>
      Remove
    </Button>
  );

  return (
    <div className={classes.sections}>
      {parameters.length === 0 && <Text c="dimmed">There are no parameters.</Text>}
      {sections(parameters).map(([title, members]) => (
        <fieldset key={title} className={classes.section}>
          {title && <legend>{title}</legend>}
          {members.map((parameter) => {
            const { variable = '' } = parameter;
            return (
              <Field
                key={variable}
                parameter={parameter}
                value={values.get(variable) ?? ''}
                onChange={(next) => onChange(withValue(value, variable, next))}
                error={errorAt?.(parameterField(variable))}
                disabled={disabled}
              />
            );
          })}
        </fieldset>
      ))}
      {unknown.length > 0 && (
        <Notice tone="warning" action={removeUnknown}>
          These values have no parameter in this version: {unknown.join(', ')}.
        </Notice>
      )}
    </div>
  );
}

interface FieldProps {
  parameter: Parameter;
  value: string;
  onChange: (value: string) => void;
  error?: string;
  disabled?: boolean;
}

function Field({ parameter, value, onChange, error, disabled }: FieldProps) {
  const { type, defaultValue, options = [], required, min, max } = parameter;
  const label = parameter.label || parameter.variable;
  const shared = { label, description: describe(parameter) || undefined, error, disabled };

  if (type === 'boolean') {
    return (
      <Switch
        {...shared}
        className={classes.wide}
        checked={isTrue(value || defaultValue)}
        onChange={(event) => onChange(String(event.currentTarget.checked))}
      />
    );
  }

  const defaultText = defaultValue && (type === 'password' ? 'Default value' : `${defaultValue} (default)`);
  const placeholder = defaultText || parameter.placeholder;
  const input = { ...shared, value, placeholder, required: required && !defaultValue, autoComplete: 'off' };
  const onText = (event: { currentTarget: { value: string } }) => onChange(event.currentTarget.value);

  if (type === 'password') {
    const toggle = { 'aria-label': `Show ${label}` };
    return (
      <PasswordInput {...input} autoComplete="new-password" visibilityToggleButtonProps={toggle} onChange={onText} />
    );
  }

  if (options.length > 0) {
    const data = [...new Set(options)];
    // With a regular expression, the options are only suggestions.
    if (parameter.validation) return <Autocomplete {...input} data={data} onChange={onChange} />;
    return (
      <Select
        {...input}
        data={[...new Set([...data, value])].filter(Boolean)}
        value={value || null}
        allowDeselect={!input.required}
        onChange={(next) => onChange(next ?? '')}
      />
    );
  }

  if (type === 'number') {
    // A value out of range is left as typed, so that the server's error explains it.
    const range = { min, max, clampBehavior: 'none', startValue: Number(defaultValue || min || 0) } as const;
    const number = /^-?[1-9]\d{0,14}$|^0$/.test(value) ? Number(value) : value;
    return (
      <NumberInput
        {...input}
        {...range}
        value={number}
        allowDecimal={false}
        onChange={(next) => onChange(String(next))}
      />
    );
  }

  if (type === 'multiline') {
    const styles = { input: { fontFamily: 'var(--mantine-font-family-monospace)', fontVariantLigatures: 'none' } };
    return (
      <Textarea {...input} className={classes.wide} rows={3} resize="vertical" styles={styles} onChange={onText} />
    );
  }

  return <TextInput {...input} onChange={onText} />;
}
