/** Hides likely secrets from onlookers and screenshots. IAM decides what the browser receives. */

export const MASK = "••••••••";

const NAME = "(?:secret|passw(?:or)?d|token|authorization|cookie|credential|signature|(?:api|private)[_-]?key)";
const SECRET_NAME = new RegExp(NAME, "i");
const ASSIGNMENT = String.raw`${NAME}[\w-]{0,30}\\?["']? ?[:=] ?`;
/** The first group of each pattern stays visible. */
const PATTERNS = [
  new RegExp(String.raw`(${ASSIGNMENT}")(?:[^"\\\n]|\\.)+`, "gi"),
  new RegExp(String.raw`(${ASSIGNMENT}(?:'|\\"))[^'\\\n]+`, "gi"),
  new RegExp(String.raw`(${NAME}[\w-]{0,30}(?:=| = |: )(?:Bearer |Basic )?)[^\s"'\\&,;]+`, "gi"),
  /(:\/\/[^\s:/@"]{0,100}:)[^\s/@"]{1,200}(?=@)/g,
  /(-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----)[^-"]+/g,
  /(Bearer )[\w.~+/=-]{8,}/g,
];

export const isSecretName = (name: string) => SECRET_NAME.test(name);
export const maskSecrets = (text: string) =>
  PATTERNS.reduce((masked, pattern) => masked.replace(pattern, `$1${MASK}`), text);
