import logo from "./logo.svg";

export const Brand = () => (
  <div className="brand">
    <img src={logo} alt="" width={28} height={28} />
    Hearth
  </div>
);
